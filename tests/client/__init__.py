"""Tests of the command `dynamo`, against a small server that answers like a node."""
