"""The blueprint: it assembles the features' pages, the REST API and the endpoints for monitors and the peer."""
