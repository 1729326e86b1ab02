"""Problem rules for the disk of a node's databases, if its chunks are on others."""

from collections.abc import Iterator
from shlex import quote

from dynamo.api.problems import Remedy
from dynamo.ops.problems.rules.snapshot import HealthSnapshot, MetadataDiskState, Problem
from dynamo.ops.problems.rules.space_advice import is_low
from dynamo.text.phrases import format_size

_CONTENTS = "It holds the names of all files, and the content of those up to 64 KiB."


def metadata_problems(snapshot: HealthSnapshot) -> Iterator[Problem]:
    if (disk := snapshot.disk.metadata) is None:
        return
    node = snapshot.name
    subject = f"The metadata disk of {node}, at {disk.path},"
    remedies = _advise(disk)
    if disk.is_full and not snapshot.disk.limit:
        impact = f"{node} cannot store new files of any size, but serves reads and deletes."
        message = f"{subject} is full."
        yield Problem(
            "disk_full", "bad", node, message, f"{impact} {_CONTENTS}", remedies, stops=True
        )
    elif is_low(disk):
        message = f"{subject} has only {format_size(disk.free)} left."
        impact = f"No file is affected yet. {_CONTENTS}"
        yield Problem("metadata_fills", "warn", node, message, impact, remedies)


def _advise(disk: MetadataDiskState) -> tuple[Remedy, ...]:
    mount_point = f'"$(stat -c %m {quote(disk.path)})"'
    return (
        Remedy(
            "On that machine, find the files of other programs, logs and snapshots, and move or "
            "delete them. Leave the node's databases alone.",
            f"du -hx -d 3 {mount_point} | sort -h | tail",
        ),
        Remedy("Delete small files and old versions. Large files free little there."),
        Remedy(
            "Or enlarge the file system. Or set node.metadata_dir to a directory on a larger SSD, "
            "and restart the node, which moves its databases."
        ),
    )
