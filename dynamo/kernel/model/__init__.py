"""The data model. Nothing here does I/O.

record        the versions of a key, their vector clocks, and how replicas merge them
bucket        the state of a bucket name, and its merge
hybrid_clock  the stamps that say which version is the newest
formats/      the data of features, as far as the kernel has to read it
"""
