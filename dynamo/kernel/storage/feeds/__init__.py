"""The logs that a member keeps for the readers of feeds, and its copies of the files in them."""
