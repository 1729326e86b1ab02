"""The subcommands `dynamo key`, `dynamo token` and `dynamo link`."""
