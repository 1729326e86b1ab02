"""The metrics of a node, in Prometheus' text format."""
