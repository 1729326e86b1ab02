"""The subcommands that set up a local node. They need no running cluster."""
