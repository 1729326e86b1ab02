"""The HTTP client for targets outside the cluster: treq, with the limits that it lacks."""
