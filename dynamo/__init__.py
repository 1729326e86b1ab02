"""A leaderless object store that accepts writes while nodes are down, after Dynamo (SOSP 2007).

`kernel` is the Dynamo of the paper, and `rest` its API. `features` has all else, one folder for
each, and `node` puts them together. docs/internals/architecture.md has the picture, and follows
a write and a read through the files.
"""

__version__ = "0.5.0"
