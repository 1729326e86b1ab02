"""The zip format and safe entry names, without I/O."""
