"""Startup checks that the data directory is complete, consistent and owned by this node."""
