"""The parts of `dynamo rm`."""
