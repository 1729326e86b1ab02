"""Simulates mirroring between two clusters under rollbacks, wipes and failovers.

Run `python -m sim.mirrors --seeds 300`, or `--seed 7` to print each step.
"""
