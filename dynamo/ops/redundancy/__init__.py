"""Redundancy for operators: its problems (`rules`), the last survey (`watch`), and its route."""
