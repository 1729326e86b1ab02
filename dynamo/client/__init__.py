"""The tools of every verb: requests to nodes, the login, options, and the terminal."""
