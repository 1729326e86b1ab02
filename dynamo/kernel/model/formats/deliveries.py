"""The key prefix of webhook and mirror checkpoints, which do not count towards bucket size."""

PROGRESS_MARK = "\0delivery/"
