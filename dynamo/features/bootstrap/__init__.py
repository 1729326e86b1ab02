"""The access key and the buckets that the section `bootstrap` asks for.

`service` creates what is missing, and keeps the node from being ready until then. `rules` has the
record of bootstrap keys.
"""
