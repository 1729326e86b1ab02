"""The verbs of the command `dynamo`. Each module has one, as `command`."""
