"""What runs on the gateways. These files are copied there, and import only the package that is judged."""
