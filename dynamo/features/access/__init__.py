"""Access control: who a client is, and which requests it may make."""
