"""Reads the values that features of earlier releases have stored, or have given to clients.

Each module converts one subject where it is decoded, so that the features see only today's shape.
docs/internals/old-formats.md has the table of all such formats.
"""
