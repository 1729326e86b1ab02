"""Reports the unfinished migrations."""

import shlex
from collections import defaultdict
from collections.abc import Iterator

import attrs

from dynamo.api.problem_reports import MIGRATION_UNFINISHED
from dynamo.api.problems import Remedy
from dynamo.features.migration.rules.state import state_of
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.text.phrases import format_names

NAMED_MAX = 20


@attrs.frozen
class MigrationProblems:
    """Implements `ProblemSource`."""

    _table: BucketTable

    def problems(self) -> Iterator[Problem]:
        names_by_url = defaultdict[str, list[str]](list)
        for bucket in self._table.migrating.values():
            if state := state_of(bucket.properties):
                names_by_url[state.source.url].append(bucket.name)
        for url, names in sorted(names_by_url.items()):
            # Without names, a finish would also copy the buckets that were left out.
            arguments = shlex.join([url, *sorted(names)] if len(names) <= NAMED_MAX else [url])
            yield Problem(
                MIGRATION_UNFINISHED,
                "note",
                url,
                f"The migration of {format_names(names)} from {url} is unfinished.",
                "Until it ends, clients can read these buckets but not change them, and backups "
                "skip them.",
                (
                    Remedy(
                        "Stop the writers of the source, and finish it.",
                        f"dynamo migrate {arguments} --finish",
                    ),
                    Remedy(
                        "Or keep the files that were copied so far, and allow writes.",
                        f"dynamo migrate {arguments} --abandon",
                    ),
                ),
            )
