"""Rebalancing: moves data when a partition gets other owners, or when a disk was lost."""
