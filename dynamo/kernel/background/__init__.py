"""The runner of all work that no client waits for, and the share of time that it gets."""
