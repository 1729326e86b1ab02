"""Benchmarks: `make bench NAME=ring ARGS=--quick` runs `bench/ring.py` with that argument.

Each module here is one benchmark, and `harness` has what they share. docs/reference/benchmarks.md
has the results for users, and docs/internals/performance.md those for contributors.
"""
