"""Membership and failure detection: the SWIM protocol with Lifeguard, without any I/O."""
