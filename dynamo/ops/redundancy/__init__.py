"""Reports data redundancy to operators through problems, metrics and `/v1/redundancy`."""
