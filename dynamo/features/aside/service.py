"""Lists, reads, discards and reports the set-aside files of this member."""

from collections.abc import Iterator
from functools import partial

import attrs

from dynamo.api.aside import AsideEntry, AsidePage
from dynamo.api.problems import Remedy
from dynamo.features.aside import messages
from dynamo.features.encryption.service import key_kind
from dynamo.features.erasure_coding.set_aside_fragments import SetAsideFragmentTracker
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.hosts import format_process, host_of
from dynamo.kernel.model.dates import date_ms_of
from dynamo.kernel.model.formats.metadata import visible_meta
from dynamo.kernel.model.formats.versions import NULL, version_id_of
from dynamo.kernel.replica.local import Handler
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.records import set_aside
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.set_aside import CodedContent, SetAsideFile
from dynamo.kernel.wire.message import AnyRequest
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.text.phrases import format_count, format_size

PAGE_FILES = 200
PAGE_CHUNKS = 100_000
"""A page ends early after files with this many chunks, whose lists it has to decode."""

DISCARD_S = 1.0


@attrs.frozen
class AsideService:
    kernel: Kernel
    fragments: SetAsideFragmentTracker

    def handlers(self) -> dict[type[AnyRequest], Handler]:
        call = self.kernel.storage.records.preloader.call
        return {
            messages.AsideList: lambda op: call(partial(self._list_page, op.start)),
            messages.AsideRead: lambda op: call(partial(self._read_file, op.id)),
            messages.AsideDiscard: lambda op: self._discard(op.stamp),
            messages.AsideResolve: self._resolve,
        }

    def problems(self) -> Iterator[Problem]:
        view = self.kernel.storage.records.engine.view()
        if not set_aside.has_rows(view):
            return
        totals = set_aside.read_totals(view)
        name = self.kernel.cluster.view.name
        host = host_of(name)
        summary = (
            f"{host if name == host else format_process(name)} has set aside "
            f"{format_count(totals.files, 'file')} ({format_size(totals.size)})"
        )
        if 0 < totals.files == totals.superseded or not set_aside.has_files(view):
            yield _superseded_problem(host, summary)
        else:
            yield _undecided_problem(host, summary)

    def _list_page(self, start: bytes) -> messages.AsideListReply:
        view = self.kernel.storage.records.engine.view()
        entries: list[AsideEntry] = []
        chunk_count = 0
        cursor = None
        for file_id, file in set_aside.walk_files(view, start):
            if len(entries) >= PAGE_FILES or chunk_count >= PAGE_CHUNKS:
                cursor = file_id.hex()
                break
            entries.append(_make_entry(view, file_id, file))
            chunk_count += len(file.version.chunks)
        totals = set_aside.read_totals(view)
        stamp = totals.stamp if set_aside.has_rows(view) else None
        page = AsidePage(totals.files, totals.size, stamp, entries, cursor)
        return messages.AsideListReply(page)

    def _read_file(self, file_id: bytes) -> messages.AsideReadReply:
        files = set_aside.walk_files(self.kernel.storage.records.engine.view(), file_id)
        found_id, file = next(files, (b"", None))
        return messages.AsideReadReply(file if found_id == file_id else None)

    async def _resolve(self, op: messages.AsideResolve) -> messages.AsideResolveReply:
        submit = partial(self.kernel.storage.records.submit, frees_space=True)
        if op.is_restored:
            receipt = self.kernel.background.gate.countersign(op.id)
            self.fragments.release(await submit(partial(set_aside.remove_file, receipt=receipt)))
        else:
            await submit(lambda txn, _: set_aside.mark_superseded(txn, op.id))
        return messages.AsideResolveReply()

    async def _discard(self, stamp: str) -> messages.AsideDiscardReply:
        contents: list[CodedContent] = []

        def discard_batch(txn: Transaction, effects: CommitEffects) -> messages.AsideDiscardReply:
            if set_aside.has_rows(txn) and set_aside.read_totals(txn).stamp != stamp:
                return messages.AsideDiscardReply(is_done=False, has_changed=True)
            contents[:] = set_aside.discard_rows(txn, effects)
            return messages.AsideDiscardReply(is_done=not set_aside.has_rows(txn))

        clock = self.kernel.env.reactor
        deadline = clock.seconds() + DISCARD_S
        while True:
            reply = await self.kernel.storage.records.submit(discard_batch, frees_space=True)
            self.fragments.release(contents)
            if reply.is_done or reply.has_changed or clock.seconds() >= deadline:
                return reply


def _undecided_problem(host: str, summary: str) -> Problem:
    return Problem(
        "files_set_aside",
        "warn",
        host,
        f"{summary} that clients cannot read, and that may exist nowhere else.",
        "After an eviction or a rollback of its data directory, nothing proves that these files "
        "are meant to be deleted. Or clients stored them in a deleted bucket, whose name another "
        "bucket has taken. They are not replicated, so decide before you remove the node or a "
        f"disk. Only if you know that none is needed, `dynamo aside discard {host}` destroys them.",
        (
            Remedy("List them.", f"dynamo aside list {host}"),
            Remedy(
                "Put them back, or some with --prefix. This replaces no newer content, but deleted "
                "files may return. If their bucket is missing, create it first. If it has been "
                "replaced, the command says whose bucket receives them, and asks.",
                f"dynamo aside restore {host}",
            ),
            Remedy("Or save them for inspection.", f"dynamo aside export {host} set-aside-{host}"),
        ),
    )


def _superseded_problem(host: str, summary: str) -> Problem:
    return Problem(
        "files_set_aside",
        "note",
        host,
        f"{summary} that a restore has skipped.",
        "Their names were written or deleted later. They still take disk space.",
        (
            Remedy("Save the older content.", f"dynamo aside export {host} set-aside-{host}"),
            Remedy("If you do not need it, free its space.", f"dynamo aside discard {host}"),
        ),
    )


def unexportable_reason(file: SetAsideFile) -> str:
    """Return the reason if a file's record shows that it cannot be exported, otherwise ""."""
    if file.is_corrupt:
        return "Its record is corrupt."
    key_type = key_kind(file.version) if file.version.size else None
    if key_type == "customer":
        return "It is encrypted with a customer key (SSE-C), which the cluster does not have."
    if key_type and not version_id_of(file.key.decode(errors="replace")):
        return "It is an encrypted part of an upload that was not completed."
    return ""


def _make_entry(view: View, file_id: bytes, file: SetAsideFile) -> AsideEntry:
    key = file.key.decode(errors="replace")
    version_id = version_id_of(key)
    return AsideEntry(
        id=file_id.hex(),
        bucket=set_aside.read_bucket_name(view, file.bucket_id),
        key=key.partition("\0")[0] if version_id else key.replace("\0", " ").strip(),
        version_id=None if version_id in ("", NULL) else version_id,
        is_internal=not version_id,
        size=file.version.size,
        modified_ms=date_ms_of(file.version),
        etag=file.version.etag,
        content_type=file.version.content_type,
        meta=visible_meta(file.version.meta),
        fault=unexportable_reason(file),
        is_purged=bool(file.purged_name),
    )
