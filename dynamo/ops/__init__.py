"""Monitoring and administration: members, problems, events, metrics, capacity and latency."""
