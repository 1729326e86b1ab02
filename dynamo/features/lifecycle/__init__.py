"""Lifecycle rules, which delete files, old versions and unfinished uploads when they are due."""
