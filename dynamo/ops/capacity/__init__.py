"""Cluster capacity: free space, growth and forecasts."""
