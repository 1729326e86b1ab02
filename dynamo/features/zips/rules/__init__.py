"""The format of zip files, and the names in them. Nothing here does I/O."""
