"""The rules for the disks of a node, without I/O."""
