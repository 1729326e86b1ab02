"""A leaderless object store that accepts writes while nodes are down, after Dynamo (SOSP 2007).

`kernel` implements the paper, `rest` is its API, `features` has everything else, and `node`
assembles them. docs/internals/architecture.md traces a write and a read through the code.
"""

__version__ = "2.0.0"
