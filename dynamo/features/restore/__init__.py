"""Restoring a file or a folder to the state that it had at some moment."""
