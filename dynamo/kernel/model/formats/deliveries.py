"""The key prefix of webhook and mirror checkpoints, which do not count towards bucket size."""

CHECKPOINT_PREFIX = "\0delivery/"
