"""A member's on-disk change logs."""
