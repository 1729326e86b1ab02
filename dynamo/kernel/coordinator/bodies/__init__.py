"""The bodies of files on their way between clients and members."""
