"""The verb `dynamo connect`."""
