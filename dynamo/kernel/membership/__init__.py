"""The members of the cluster: which exist, which are up, and how this node talks to them."""
