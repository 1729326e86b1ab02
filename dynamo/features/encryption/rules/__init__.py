"""Ciphers for file contents (`content`) and for stored credentials (`sealing`)."""
