"""The rules by which changes are sent to targets outside the cluster, without I/O."""
