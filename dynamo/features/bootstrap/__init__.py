"""The access key and the buckets that the section `bootstrap` asks for.

`service` makes what is missing. As a `ProblemSource`, it keeps the node from being ready till then.
"""
