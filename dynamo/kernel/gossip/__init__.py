"""Gossip over UDP, by which members find each other and detect failures."""
