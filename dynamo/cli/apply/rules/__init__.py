"""The I/O-free part of `dynamo apply`: from text to a declaration, and from there to requests."""
