"""The data directory: checks that its parts are there, belong together, and belong to this node."""
