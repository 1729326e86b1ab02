"""Undelete and point-in-time restore in versioned buckets. A restore only adds versions.

rules          finds the version that was current at a given time
service        plans and runs a restore request
contents       reads an old version and copies it to a new one
api            the REST route
"""
