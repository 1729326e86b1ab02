"""Paxos logic for conditional writes that needs no I/O."""
