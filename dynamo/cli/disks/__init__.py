"""The parts of `dynamo disk`: its table, and the requests of a salvage."""
