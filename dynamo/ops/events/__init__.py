"""Events of the cluster, for the log and for `GET /v1/events`."""
