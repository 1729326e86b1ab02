"""Runs a mirror verification for the CLI, and formats the results."""

from collections import Counter
from collections.abc import Iterator

import attrs

from dynamo import api
from dynamo.api.mirrors import Depth, DifferenceJson, Mirror, Verification, VerifiedPage
from dynamo.cli.support.session import Session
from dynamo.cli.support.terminal import ProgressBar
from dynamo.client.node_client import NodeClient
from dynamo.text.phrases import escape_control_chars, format_count, render_number

_DIFFERENCES = {
    "missing": "is missing on the target",
    "different": "differs on the target",
    "partial": "has an incomplete copy",
    "extra": "exists only on the target",
    "newer": "is newer on the target",
    "failed": "failed",
}


def run_verification(
    session: Session, client: NodeClient, mirror: Mirror, depth: Depth, *, repair: bool = False
) -> Iterator[VerifiedPage]:
    """Yield the result pages of a verification while showing a progress bar."""
    file_count = 0
    after: str | None = ""
    with ProgressBar(session.timing, hidden=session.as_json) as bar:
        while after is not None:
            body = Verification(after, repair, depth)
            page = client.call(api.mirrors.verify_mirror(mirror.bucket, mirror.id, body)).value
            file_count += page.files
            bar.show(f"{format_count(file_count, 'file')} compared")
            yield page
            after = page.next


def explain_difference(difference: DifferenceJson) -> str:
    message = f"{difference.key} {_DIFFERENCES.get(difference.difference, 'differs')}"
    reason = difference.reason or ("It may be the last copy." if difference.risk else "")
    return escape_control_chars(
        message + (": repaired" if difference.mended else f": {reason}" if reason else "")
    )


def repair_prompt(session: Session, client: NodeClient, mirror: Mirror) -> str:
    """Return the confirmation prompt for a repair, or "" if it would only add files."""
    counts = Counter[str]()
    file_count = 0
    for page in run_verification(session, client, mirror, "headers"):
        file_count += page.files
        counts.update(
            difference.difference
            for difference in page.differences
            if difference.risk != "lost" and not difference.hidden
        )
    changes = _describe_changes(
        counts["different"] + counts["newer"] + counts["partial"], counts["extra"]
    )
    location = (
        f"{escape_control_chars(mirror.url or '')}, out of {format_count(file_count, 'file')}"
    )
    return changes and f"A repair {changes} in {location}. They may be the last copies. Continue?"


def resolution_prompt(session: Session, client: NodeClient, mirror: Mirror, decision: str) -> str:
    """Return the confirmation prompt for --fetch or --overwrite, or "" if no file is affected."""
    pages = run_verification(session, client, mirror, "listing")
    counts = Counter(
        difference.difference in ("extra", "kept")
        for page in pages
        for difference in page.differences
        if (difference.risk if decision == "fetch" else difference.held)
    )
    conflict_count = counts[False]
    target_only_count = counts[True]
    url = escape_control_chars(mirror.url or "")
    if not counts:
        return ""
    if decision == "fetch":
        prompt = (
            f"This imports {format_count(conflict_count + target_only_count, 'file')} from {url}."
        )
        if conflict_count:
            prompt += (
                f" For {render_number(conflict_count)} of them, the source has different "
                "content. Older source files are replaced. Newer ones are kept, and the "
                "import gets a `.from-mirror` suffix."
            )
        return f"{prompt} Continue?"
    changes = _describe_changes(conflict_count, target_only_count if mirror.deletes else 0)
    if not changes:
        return (
            f"The mirror will no longer protect {format_count(target_only_count, 'file')} in "
            f"{url}. Continue?"
        )
    return f"This {changes} in {url}. They may be the last copies. Continue?"


def _describe_changes(overwrite_count: int, delete_count: int) -> str:
    counts = (("overwrites", overwrite_count), ("deletes", delete_count))
    return " and ".join(f"{verb} {format_count(count, 'file')}" for verb, count in counts if count)


@attrs.define
class VerificationTotals:
    """Totals over all pages of a verification."""

    files: int = 0
    repaired: int = 0
    unresolved: int = 0
    at_risk: int = 0
    partial: int = 0
    hidden: int = 0
    retained: int = 0
    unread: int = 0

    def add_page(self, page: VerifiedPage) -> None:
        unresolved = [difference for difference in page.differences if not difference.mended]
        self.files += page.files
        self.repaired += len(page.differences) - len(unresolved)
        self.unresolved += len(unresolved)
        self.at_risk += sum(bool(difference.risk) for difference in unresolved)
        self.partial += sum(difference.difference == "partial" for difference in unresolved)
        self.hidden += sum(bool(difference.hidden) for difference in unresolved)
        self.retained += page.kept
        self.unread += page.unread

    def format_summary(self, *, has_read: bool, has_repaired: bool) -> str:
        """Return the summary line of `dynamo mirror verify`."""
        sentences = [
            f"Compared {format_count(self.files, 'file')}{' with contents' if has_read else ''}."
        ]
        if self.repaired:
            sentences.append(f"Repaired {self.repaired}.")
        if self.retained:
            files = format_count(self.retained, "file")
            sentences.append(f"The target retains deleted or overwritten data of {files}.")
        if self.unread:
            versions = format_count(self.unread, "version")
            sentences.append(f"The content of {versions} encrypted with SSE-C was not compared.")
        if not self.unresolved:
            is_complete = not (self.retained or self.unread)
            return " ".join(
                [*sentences, "All are equal." if is_complete else "Everything else is equal."]
            )
        sentences.append(f"Not equal: {self.unresolved}.")
        if self.at_risk:
            sentences.append(
                f"The target may have the last copy of {render_number(self.at_risk)}. Run "
                "`dynamo mirror resume` with --fetch to import them, or with --overwrite to "
                "discard them."
            )
        elif self.partial == self.unresolved:
            sentences.append("Only metadata differs. If the target supports it, use --repair.")
        elif not has_repaired and self.hidden < self.unresolved:
            sentences.append("--repair updates the target to match the source, after confirmation.")
        if self.hidden:
            sentences.append(
                f"For {format_count(self.hidden, 'file')}, the target serves a version that it "
                "retains. Erase that version on the target with `dynamo rm --version`, or upload "
                "the file to the source again, without a condition."
            )
        return " ".join(sentences)
