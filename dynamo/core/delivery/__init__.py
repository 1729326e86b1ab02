"""The rules by which the changes of a bucket are sent to targets outside the cluster."""
