"""A leaderless object store that accepts writes while nodes are down, after Dynamo (SOSP 2007).

`node` assembles the store (`kernel`), its API (`rest`) and the `features`. `cli` and `client` call
the routes that `api` declares. docs/internals/architecture.md traces a write and a read.
"""

__version__ = "2.0.0"
