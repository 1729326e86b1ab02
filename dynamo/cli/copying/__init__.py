"""The parts of `dynamo cp` and `dynamo mv`, and those that they share with `dynamo rm`.

sources, exclusions, local_files    the files that the arguments and patterns select
plan, targets, listing_cursor       their new names, and what exists there
job, copy_job, move_job             the real or dry run of a plan
comparison, etags                   `--skip-unchanged`
options, concurrency, spool, report, local_upload
"""
