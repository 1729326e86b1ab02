"""The subcommands `dynamo retention` and `dynamo legal-hold`."""
