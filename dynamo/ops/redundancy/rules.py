"""Derives problems and their remedies from a redundancy survey."""

from collections.abc import Container, Iterable, Iterator
from shlex import quote

from msgspec import UNSET, UnsetType

from dynamo.api.problems import Remedy, Severity, Subject
from dynamo.api.redundancy import FailureTolerance, ToleratedFailures
from dynamo.kernel.hosts import format_member
from dynamo.kernel.model.formats.upload_names import parse_upload_key
from dynamo.kernel.redundancy.rules.availability import ClusterAvailability
from dynamo.kernel.redundancy.rules.survey import RedundancyGrade, Survey
from dynamo.kernel.wire.redundancy_messages import LostFiles
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.text.commands import format_abort_command
from dynamo.text.phrases import format_count, format_names

EXAMPLES_MAX = 3
CLUSTER = "cluster"

_START = Remedy("Start the nodes that are down, and mount or repair missing disks.")
_WAIT = Remedy(
    "Do not stop another node or replace another disk until this is resolved.", "dynamo wait"
)
_END_OUTAGE = Remedy("First start, replace or remove the nodes and disks that are down.")
_RESUME = Remedy("If it persists, resume paused background tasks, and free space on full disks.")


def list_unhealthy_reasons(survey: Survey) -> list[str]:
    """Return sentences that say why not all partitions are healthy."""
    if survey.grade.state == "healthy":
        return []
    return [
        *(problem.says for problem in _loss_problems(survey)),
        *_describe_down_members(survey),
        *_describe_gaps(survey),
        *_describe_fragment_gaps(survey),
        *_describe_hints(survey),
        *_describe_unverified(survey),
    ]


def count_tolerated_failures(survey: Survey, *, serves_s3: bool = False) -> FailureTolerance:
    """Return the durability and the availability that a survey shows."""

    def count(
        durability: int, availability: ClusterAvailability
    ) -> tuple[int, int, int | UnsetType]:
        return (
            max(durability, -1),
            count_spare_nodes(survey, availability),
            count_spare_nodes(survey, availability.assume_api("s3")) if serves_s3 else UNSET,
        )

    separate = survey.availability.with_separate_disks
    return FailureTolerance(
        *count(survey.durability, survey.availability),
        shared_disks=survey.availability.domains.shared or UNSET,
        separately=ToleratedFailures(*count(survey.spare_hosts, separate)) if separate else UNSET,
        unverified=_is_only_unverified(survey) or UNSET,
    )


def _is_only_unverified(survey: Survey) -> bool:
    if survey.durability >= 0 or not (survey.unverified or survey.outdated):
        return False
    return not (survey.dataless_partition_count or any(_loss_problems(survey)))


def count_spare_nodes(survey: Survey, availability: ClusterAvailability) -> int:
    """Return how many more nodes may fail before a request does, or -1 if some fail now."""
    if any(survey.list_unavailable_buckets(availability).values()):
        return -1
    if not survey.reports:  # Nothing is known of the members' disks.
        return min(availability.spare, 0)
    finding_spares = survey.list_finding_spares(availability.domains)
    return min([availability.spare, *(max(spare, 0) for spare in finding_spares)])


def is_settled(survey: Survey) -> bool:
    """Return True if redundancy is healthy, ignoring hints in transit."""
    checks = (_describe_gaps, _describe_fragment_gaps, _describe_unverified)
    return survey.grade.state == "healthy" or not (
        survey.down or any(reason for describe in checks for reason in describe(survey))
    )


def find_problems(survey: Survey) -> Iterator[Problem]:
    """Yield the problems found by a redundancy survey. Down members are reported separately."""
    if survey.grade.state == "healthy":
        return
    loss_problems = list(_loss_problems(survey))
    yield from loss_problems
    for bucket_id, grade in survey.coded_buckets.items():
        is_lost = any(problem.about == survey.bucket_names[bucket_id] for problem in loss_problems)
        if grade.state in ("degraded", "unavailable") and not is_lost:
            yield from _fragment_problems(survey, bucket_id, grade)
    is_explained = loss_problems or any(
        grade.state == "unavailable" for grade in survey.coded_buckets.values()
    )
    if survey.dataless_partition_count and not is_explained:
        yield _unreadable_problem(survey)
    impact = "The affected files survive fewer failures than configured until this is resolved."
    # `dynamo wait` does not return while a member is down.
    first_remedy = _END_OUTAGE if survey.down else _WAIT
    if gaps := " ".join(_describe_gaps(survey, [problem.about for problem in loss_problems])):
        yield Problem("redundancy_degraded", "warn", CLUSTER, gaps, impact, (first_remedy, _RESUME))
    elif hints := " ".join(_describe_hints(survey)):
        yield Problem("redundancy_degraded", "note", CLUSTER, hints, impact, (first_remedy,))
    impact = "Files may have fewer replicas or fragments than configured."
    if unverified := " ".join(_describe_unverified(survey)):
        message = f"Redundancy is unknown. {unverified}"
        yield Problem(
            "redundancy_unknown", "warn", CLUSTER, message, impact, (first_remedy, _RESUME)
        )


def list_subjects(survey: Survey, problem: Problem) -> tuple[Subject, ...]:
    """Return what a problem of `find_problems` names: lost files, or members and buckets."""
    if problem.code == "redundancy_degraded":
        return _list_gaps(survey, [loss.about for loss in _loss_problems(survey)])
    if problem.code != "files_lost":
        return ()
    keys = sorted(
        key.decode(errors="replace")
        for report in survey.reports.values()
        for loss in report.lost
        if survey.bucket_names.get(loss.bucket_id) == problem.about
        for key in loss.examples
    )
    return tuple(dict.fromkeys(map(_identify_lost_key, keys)))


def _describe_members(prefix: str, members: Iterable[str]) -> Iterator[str]:
    if names := {format_member(name) for name in members}:
        yield f"{prefix} {format_names(names)}."


def _describe_down_members(survey: Survey) -> Iterator[str]:
    return _describe_members("Down or unreachable:", survey.down)


def _list_gaps(survey: Survey, buckets_with_loss: Container[str]) -> tuple[Subject, ...]:
    """Return the members and buckets that lack intact replicas."""
    reports = sorted(survey.reports.items())
    hint_targets = {name for _, report in reports for name in report.hints}
    buckets = _list_affected_buckets(survey, is_coded=False)
    return (
        *(
            Subject("incomplete_member", name)
            for name, report in reports
            if report.incomplete or (report.behind and name not in hint_targets)
        ),
        *(Subject("failing_member", name) for name, report in reports if report.is_failing),
        *(Subject("damaged_bucket", name) for name in buckets if name not in buckets_with_loss),
    )


def _describe_gaps(survey: Survey, buckets_with_loss: Container[str] = ()) -> Iterator[str]:
    gaps = _list_gaps(survey, buckets_with_loss)

    def select(kind: str) -> list[str]:
        return [gap.name for gap in gaps if gap.kind == kind]

    yield from _describe_members("Replicas have yet to be copied to", select("incomplete_member"))
    yield from _describe_members("A disk is failing on", select("failing_member"))
    if buckets := select("damaged_bucket"):
        yield f"Files in {format_names(map(repr, buckets))} have damaged or unreadable replicas."


def _describe_fragment_gaps(survey: Survey) -> Iterator[str]:
    if buckets := _list_affected_buckets(survey, is_coded=True):
        yield f"Erasure-coded files in {format_names(map(repr, buckets))} lack fragments."


def _list_affected_buckets(survey: Survey, *, is_coded: bool) -> list[str]:
    names = {
        survey.bucket_names[finding.bucket_id]
        for finding, grade in survey.findings
        if finding.is_coded == is_coded and grade.state in ("degraded", "unavailable")
    }
    return sorted(names)


def _describe_hints(survey: Survey) -> Iterator[str]:
    targets = (name for report in survey.reports.values() for name in report.hints)
    return _describe_members("Hints are still being delivered to", targets)


def _describe_unverified(survey: Survey) -> Iterator[str]:
    if not survey.ring.members:
        yield "This node does not know the ring yet."
    for name, reason in list(survey.unverified.items())[:EXAMPLES_MAX]:
        yield f"{format_member(name)} {reason}."
    uncompared_members = (name for name, report in survey.reports.items() if report.uncompared)
    pending_members = {*survey.outdated, *uncompared_members} - survey.unverified.keys()
    yield from _describe_members(
        "The inventory of replicas and fragments has not finished on", pending_members
    )


def _unreadable_problem(survey: Survey) -> Problem:
    partition_share = f"{survey.dataless_partition_count} of {survey.ring.partitions} partitions"
    message = " ".join(
        [f"Files in {partition_share} have no readable replica.", *_describe_down_members(survey)]
    )
    remedy = Remedy("List the files, and fix the read errors that this shows.", "dynamo scrub")
    impact = "They are not lost while the disks with their replicas exist."
    return Problem(
        "partitions_unreadable",
        "bad",
        CLUSTER,
        message,
        impact,
        (_START if survey.down else remedy,),
    )


def _fragment_problems(
    survey: Survey, bucket_id: bytes, grade: RedundancyGrade
) -> Iterator[Problem]:
    bucket = survey.bucket_names[bucket_id]
    has_findings = any(finding.bucket_id == bucket_id for finding, _ in survey.findings)
    if survey.schemes[bucket_id].k == 1 and not has_findings:
        return  # The fragments are replicas on the owners, and `copies_missing` covers these.
    message = " ".join(
        [
            f"Erasure-coded files in bucket {bucket!r} lack fragments.",
            *_describe_down_members(survey),
        ]
    )
    impact = f"They survive the loss of {format_count(max(grade.spare, 0), 'more node')}."
    if grade.state == "unavailable":
        impact = "Some of them cannot be read now."
    elif grade.spare <= 0:
        impact = "Some of them may be lost with one more disk."
    remedies: tuple[Remedy, ...] = (_WAIT, _RESUME)
    if survey.down:
        replace_remedy = Remedy("Replace or remove a node or disk that is permanently lost.")
        remedies = (_START,) if grade.state == "unavailable" else (_START, replace_remedy)
    severity: Severity = "warn" if grade.spare > 0 else "bad"
    yield Problem("fragments_missing", severity, bucket, message, impact, remedies)


def _loss_problems(survey: Survey) -> Iterator[Problem]:
    by_bucket: dict[tuple[str, bytes], list[LostFiles]] = {}
    for lost_files in (loss for report in survey.reports.values() for loss in report.lost):
        if lost_files.bucket_id in survey.bucket_names:
            by_bucket.setdefault(
                (survey.bucket_names[lost_files.bucket_id], lost_files.bucket_id), []
            ).append(lost_files)
    for (bucket, bucket_id), reports in sorted(by_bucket.items()):
        generation = survey.deleted_buckets.get(bucket_id)
        kind = "bucket" if generation is None else "the deleted bucket"
        keys = sorted(key.decode(errors="replace") for loss in reports for key in loss.examples)
        names = list(dict.fromkeys(map(_describe_lost_key, keys)))
        count = max(len(names), *(loss.count for loss in reports))
        examples = ", ".join(names[:EXAMPLES_MAX])
        message = (
            f"Too few intact replicas or fragments are left of at least "
            f"{format_count(count, 'file')} in {kind} {bucket!r}, such as {examples}."
        )
        impact = "These files, or versions of them, cannot be read."
        remedies = _loss_remedies(bucket, generation, has_locks=bucket_id in survey.locked_buckets)
        upload = next(filter(None, map(parse_upload_key, keys)), None)
        if generation is None and upload:
            remedies += (_advise_abort(bucket, *upload[:2]),)
        yield Problem("files_lost", "bad", bucket, message, impact, remedies)


def _identify_lost_key(key: str) -> Subject:
    if upload := parse_upload_key(key):
        return Subject("upload", *upload[:2])
    return Subject("file", key.partition("\0")[0])


def _describe_lost_key(key: str) -> str:
    if upload := parse_upload_key(key):
        return f"an incomplete upload of {upload[0]!r}"
    return repr(key.partition("\0")[0])


def _advise_abort(bucket: str, key: str, upload_id: str) -> Remedy:
    return Remedy(
        "Abort an incomplete upload instead, because a file of the same name may be intact. "
        "If the upload has ended, this answers NoSuchUpload, but still removes its remains.",
        format_abort_command(bucket, key, upload_id),
    )


def _loss_remedies(
    bucket: str, deleted_generation: int | None, *, has_locks: bool
) -> tuple[Remedy, ...]:
    if deleted_generation is not None:
        arguments = f"{quote(bucket)} --id {deleted_generation}"
        return (
            Remedy(
                "If the bucket is no longer needed, purge it.", f"dynamo bucket purge {arguments}"
            ),
            Remedy(
                "Otherwise restore it, and then its files.", f"dynamo bucket undelete {arguments}"
            ),
        )
    restore_command = f"dynamo backup restore FOLDER {quote(bucket)}"
    first_remedies = (
        Remedy(
            "List all lost files. Do not delete a file or version that you can still download, "
            "because it may yet be rebuilt from another file with the same content.",
            f"dynamo scrub --bucket {quote(bucket)}",
        ),
        Remedy(
            "If a disk that was removed or replaced can still be read, mount it and salvage its "
            "chunks.",
            "dynamo disk salvage NODE FOLDER",
        ),
    )
    if has_locks:
        return (
            *first_remedies,
            Remedy("Otherwise restore a backup.", restore_command),
            Remedy(
                "Or delete each lost version through S3, once object lock allows it. A version "
                "without an intact record cannot be deleted, because its lock is unknown. It is "
                "reported until you restore it from a backup."
            ),
        )
    return (
        *first_remedies,
        Remedy("Otherwise upload the files again, or restore a backup.", restore_command),
        Remedy(
            "Or delete each lost file. If the list names a version, delete that id through S3.",
            f"dynamo rm {quote(bucket)}/FILE",
        ),
    )
