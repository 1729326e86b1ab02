"""All that only a cluster with members of the first release needs."""
