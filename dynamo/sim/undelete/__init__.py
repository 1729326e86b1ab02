"""Simulates deleting and undeleting buckets under faults: `python -m dynamo.sim.undelete`."""
