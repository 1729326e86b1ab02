"""Buckets, which all members store.

operations       what clients can ask for
bucket_changes   creating, changing and deleting, in the order that `bucket_ballots` gives
bucket_register  reading the latest state from most members, and writing it to all
bucket_closing   deleting a bucket only if it is empty
deleted_buckets  undeleting and purging, in the order that `bucket_consensus` gives
bucket_totals    the number and size of its files
"""
