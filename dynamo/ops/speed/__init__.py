"""Detects slow nodes and the cause, outside the request path.

`watch` measures timer delays, sync latency and round trips, and `rules` classifies them.
`disk_check` tells a hung disk from a backlog.
`dynamo.ops.problems.rules.speed_rules` turns the results into problems.
"""
