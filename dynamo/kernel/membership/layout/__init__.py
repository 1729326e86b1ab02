"""The agreement of the members on the layout, which says who owns which data."""
