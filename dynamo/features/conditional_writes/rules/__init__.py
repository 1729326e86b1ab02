"""The rules of conditional writes, without I/O."""
