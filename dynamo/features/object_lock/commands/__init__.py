"""The subcommands `dynamo retention` and `dynamo legal-hold`.

retention, legal_hold   their options, and their work on one file
lock_route              requests for one lock of a version
lock_changes            what a change does to an existing lock
folder_versions         finds the versions in a folder
folder_job              shows or changes their locks
"""
