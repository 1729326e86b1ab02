"""The parts of `dynamo cp` and `dynamo mv`, and those that they share with `dynamo rm`."""
