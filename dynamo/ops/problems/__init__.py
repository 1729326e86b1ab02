"""The self-check of a node, and the problems that it reports."""
