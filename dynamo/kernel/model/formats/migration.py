"""What a migration from another store records (`dynamo.features.migration`)."""

from dynamo.kernel.model.bucket import ENTRY_PREFIX

MIGRATION_RUN = "migration-run"
"""The configuration entry of a bucket whose migration is unfinished: the id of the latest run."""

MIGRATION_STATE = "migration"
"""The configuration entry that accompanies it, with the source and the settings that it gave."""

MIGRATED_PREFIX = ENTRY_PREFIX + "migrated/"
"""Name prefix of the entries that record a finished migration, followed by the bucket's name.
They outlast the bucket."""

ORIGIN_META = "::origin"
"""Metadata of a version that a migration has copied: its version id in the source."""
