"""The room of a cluster: how much is left, and when it will be full."""
