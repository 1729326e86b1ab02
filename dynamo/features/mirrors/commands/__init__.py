"""The `dynamo mirror` and `dynamo remote` commands."""
