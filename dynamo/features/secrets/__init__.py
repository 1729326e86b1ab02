"""The keys of the cluster under which other features store their secrets."""
