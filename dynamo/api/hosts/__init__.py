"""Shows a host with several processes as one node, whichever of them takes a request."""
