"""The operations for mirrors: their configuration, and the offers of other clusters."""
