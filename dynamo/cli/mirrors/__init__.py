"""The parts of `dynamo mirror`: its listing, and the report of a verification."""
