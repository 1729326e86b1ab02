"""The routes for membership, health checks and ring changes."""
