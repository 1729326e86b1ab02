"""The feed of changes: reading it for a client, and answering for this member."""
