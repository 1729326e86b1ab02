"""The routes for `dynamo apply` (`dynamo.cli.apply`). They store nothing.

api         finds public buckets, and foresees refusals
rehearsal   takes a plan's steps on a copy of the bucket table
"""
