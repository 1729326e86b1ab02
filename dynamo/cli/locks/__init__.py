"""The parts of `dynamo retention` and `dynamo legal-hold`.

lock_route        requests for one lock of a version
lock_changes      what a change does to an existing lock
folder_versions   finds the versions in a folder
folder_job        shows or changes their locks
confirmation      asks before a command selects COMPLIANCE mode
"""
