"""Soak tests: real nodes suffer faults for minutes, while clients check every answer.

`make soak NAME=sleeping` runs `tests/soak/sleeping.py`. The exit status is 1 if a check has failed.
They take too long for `make test`. `bench/harness` starts their nodes.
"""
