"""The REST route for bucket settings (`api`), and enforcement of bucket quotas (`quotas`)."""
