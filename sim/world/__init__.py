"""Simulated machines, clocks, disks and network, assembled by `world`.

`plan` (scheduled events), `history` (client observations) and `tally` (check results) hold data.
"""
