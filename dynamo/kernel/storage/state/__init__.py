"""A node's persistent state: identity, known members, ring layout and format versions."""
