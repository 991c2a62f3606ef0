"""File operations that are safe while the app uses the directory."""
