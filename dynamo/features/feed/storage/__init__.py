"""The logs that a member keeps for the readers of feeds."""
