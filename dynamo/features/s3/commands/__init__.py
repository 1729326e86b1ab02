"""The subcommand `dynamo connect`."""
