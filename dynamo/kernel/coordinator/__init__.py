"""The entry node's part of a client request: choose the nodes, ask them, count their answers."""
