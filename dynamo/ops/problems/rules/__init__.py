"""Rules that find what is wrong with a node or its cluster, and say what to do."""
