"""Repair: hinted handoff, anti-entropy, the scrub, and the end of tombstones."""
