"""The rules of erasure codes, without I/O."""
