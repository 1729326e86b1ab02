"""The verbs `dynamo key` and `dynamo link`."""
