"""The verbs that set up a node on this machine. They need no cluster that answers."""
