"""Formats and logic that need no I/O.

records     a record outside the cluster, on the wire and in a backup
protocol    requests and responses between a command and a node
histories   the order and the comparison of exported versions
"""
