"""The rules of mirrors, without I/O."""
