"""The keys under which webhooks and mirrors store their progress. They count for no size."""

PROGRESS_MARK = "\0delivery/"
"""The beginning of the keys under which a bucket has the progress of its deliveries."""
