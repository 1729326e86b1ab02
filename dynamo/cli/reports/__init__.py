"""Puts the answers of a node into sentences and tables, for `dynamo status`."""
