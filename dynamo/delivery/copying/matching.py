"""Makes the copies in any S3 store match their originals: look there, read here, write, look again.

Such a store gives a copy a time of its own, so an older state could overwrite a newer one. Three
things prevent that. The copy is looked at before the original is read. A write has the condition
that the copy is still the same. And afterwards the original is read again.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import partial

import attrs

from dynamo.coordinator.bodies.unfinished_uploads import gather
from dynamo.coordinator.secrets.encryption import key_kind
from dynamo.core.delivery.version_plan import FOREIGN, MARKER, plan_versions
from dynamo.core.retention.tags import TAGS, tags_of
from dynamo.core.versions.file_versions import NULL, is_delete_marker
from dynamo.delivery.copying.labels import is_copy_of, label_in, label_of
from dynamo.delivery.copying.originals import (
    VERSIONS_MAX,
    Difference,
    Mismatch,
    Original,
    Originals,
    Task,
    Wanted,
)
from dynamo.delivery.copying.remote_bucket import (
    Listed,
    RemoteBucket,
    StoreRefused,
)
from dynamo.delivery.copying.uploading import Uploader
from dynamo.delivery.targets import DeliveryFailed
from dynamo.errors import DynamoError

ROUNDS_MAX = 4
"""Times that a file is written in a row. If it still differs, it waits for its next turn."""

LABELS_MAX = 10_000
"""Labels of versions that a mirror remembers."""

AT_ONCE = 8
"""Files of one page that are verified at the same time."""

CUSTOMER_KEY = (
    "The file is encrypted under a key that its owner keeps (SSE-C). Only another cluster of this "
    "store can take such a file."
)

Labels = dict[tuple[str, str], str]
"""The labels of copies, by the key and the id that they have in the other store."""


@attrs.define(eq=False)
class Matching:
    """One look at some files of a mirror."""

    originals: Originals
    uploader: Uploader
    labels: Labels
    copies_versions: bool
    """True if both buckets keep versions. Otherwise only the current one is copied."""

    copies_deletes: bool
    task: Task

    @property
    def _target(self) -> RemoteBucket:
        return self.uploader.target

    async def copy(self, files: Sequence[Wanted]) -> dict[str, Mismatch]:
        """Bring the copies of these files up to date, or compare them. Return what differed."""
        found: list[Mismatch | None] = []
        for at in range(0, len(files), AT_ONCE):
            found += await gather(map(self._copy_one, files[at : at + AT_ONCE]))
        return {w.key: mismatch for w, mismatch in zip(files, found, strict=True) if mismatch}

    async def _copy_one(self, wanted: Wanted) -> Mismatch | None:
        first: Difference | None = None
        try:
            if why := await self.uploader.prober.explain_name(wanted.key):
                return Mismatch("failed", reason=why) if await self._is_there(wanted) else None
            for _ in range(ROUNDS_MAX):
                match = self._match_versions if self.copies_versions else self._match_current
                difference, is_done = await match(wanted)
                first = first or difference
                if is_done or self.task == "compare":
                    return first and Mismatch(first, is_mended=self.task != "compare")
        except DynamoError as error:
            if isinstance(error, DeliveryFailed) and error.is_down:
                raise
            return Mismatch("failed", reason=str(error))
        return Mismatch("failed", reason="The file or its copy has changed each time it was sent.")

    async def _is_there(self, wanted: Wanted) -> bool:
        return await self._read_current(wanted) is not None

    async def _read_current(self, wanted: Wanted) -> Original | None:
        """Return the current version of a file, or None."""
        live = [state for state in await self.originals.read(wanted) if not state.version.deleted]
        return live[-1] if live and not is_delete_marker(live[-1].version) else None

    async def _match_current(self, wanted: Wanted) -> tuple[Difference | None, bool]:
        """Make the copy like the current version. Return how it differed, and True if it is now."""
        key, ask = wanted.key, self._target.ask
        head = await self._target.head(key)
        has_copy, is_folder = head.status != 404, key.endswith("/")
        if has_copy and is_folder:
            # Some stores answer for each folder that has files, and fail conditions because of it.
            listed, _ = await self._target.list_page(key, ("", ""), with_versions=False)
            has_copy = any(each.key == key for each in listed)
        original = await self._read_current(wanted)
        if original is None:
            await self.uploader.give_up(key)
            if not (has_copy and self.copies_deletes):
                return None, True
        elif has_copy and is_copy_of(original, head):
            return await self._match_tags(original, {}), True
        elif key_kind(original.version) == "customer":
            raise DeliveryFailed(CUSTOMER_KEY)
        difference: Difference = "different" if has_copy else "missing"
        difference = "extra" if original is None else difference
        if self.task == "compare":
            return difference, False
        etag = head.headers.get(b"etag", b"*")
        condition = {b"if-match": etag} if has_copy else {b"if-none-match": b"*"}
        condition = {} if is_folder else condition
        try:
            if original is None:
                await self.uploader.as_far_as_known(partial(ask, "DELETE", key), condition)
            elif not (loaded := await self.originals.load(original)).version.deleted:
                await self.uploader.put(self.originals, loaded, condition, is_labelled=False)
        except StoreRefused as error:
            if error.store_code == "NoSuchKey" or error.status in (409, 412):
                return difference, False
            raise
        return difference, _summary(await self._read_current(wanted)) == _summary(original)

    async def _match_versions(self, wanted: Wanted) -> tuple[Difference | None, bool]:
        """Make the versions there like those here. The result is that of `_match_current`."""
        key, there = wanted.key, await self._list_versions(wanted.key)
        if await self._shows_no_history(wanted, there):
            return await self._match_current(wanted)  # Each try would add all versions again.
        labels = [await self._label_there(each) for each in there]
        live = [state for state in await self.originals.read(wanted) if not state.version.deleted]
        here = [state for state in live if key_kind(state.version) != "customer"]
        by_label = {_label(state): state for state in here}
        plan = plan_versions(
            [_label(state) for state in here],
            labels,
            copies_deletes=self.copies_deletes,
            fills_past=self.task != "follow",
        )
        if not (plan.added or plan.removed):
            changed = [
                await self._match_tags(by_label[label], {"versionId": each.id})
                for each, label in zip(there, labels, strict=True)
                if label in by_label and label != MARKER
            ]
            if len(here) < len(live):
                raise DeliveryFailed(CUSTOMER_KEY)
            return next(filter(None, changed), None), True
        if self.task != "compare":
            for label in plan.added:
                await self._add_version(key, None if label == MARKER else by_label[label])
            for at in plan.removed:
                await self._target.ask("DELETE", key, {"versionId": there[at].id}, accept=(404,))
        return "different" if here and there else "missing" if here else "extra", False

    async def _shows_no_history(self, wanted: Wanted, there: Sequence[Listed]) -> bool:
        """Return True if the store will not list the versions of a file. It has listed `there`.

        Some stores keep no versions of folders. MinIO does not list `a/b` if it has a file `a`.
        """
        key = wanted.key
        if key.endswith("/"):
            if not there:
                return not await self._is_there(wanted)
            return [each.id for each in there] == [NULL]
        if there:
            return False
        head = await self._target.head(key)
        has_any = head.status != 404 or head.headers.get(b"x-amz-delete-marker") == b"true"
        # Another sender may have stored the first version since the listing.
        return has_any and not await self._list_versions(key)

    async def _add_version(self, key: str, original: Original | None) -> None:
        """Put a version on top of those there. None stands for a delete marker."""
        if original is None:
            await self._target.ask("DELETE", key)
            return
        loaded = await self.originals.load(original)
        if not loaded.version.deleted and _label(loaded) == _label(original):
            answer = await self.uploader.put(self.originals, loaded, {}, is_labelled=True)
            version_id = answer.headers.get(b"x-amz-version-id", b"").decode("latin-1")
            self._remember(key, version_id, label_of(loaded))

    async def _list_versions(self, key: str) -> list[Listed]:
        """Return the versions of a file there, the oldest first."""
        found: list[Listed] = []
        has_more = True
        # Some stores do not encode the names here, and XML lacks most control characters.
        spellings = (key, re.sub(r"[\0-\x08\x0b\x0c\x0e-\x1f]", "\ufffd", key))
        while has_more:
            after = (key, found[-1].id) if found else ("", "")
            page, has_more = await self._target.list_page(key, after, with_versions=True)
            own = [each._replace(key=key) for each in page if each.key in spellings]
            found += own
            has_more = has_more and len(own) == len(page)
            if len(found) > VERSIONS_MAX:
                raise DeliveryFailed(f"The copy has more than {VERSIONS_MAX} versions.")
        # Some stores list the delete markers apart from the other versions.
        found.reverse()
        return sorted(found, key=lambda each: (each.is_latest, each.modified))

    async def _label_there(self, copy: Listed) -> str:
        if copy.is_marker:
            return MARKER
        label = self.labels.get((copy.key, copy.id))
        if label is None:
            head = await self._target.ask("HEAD", copy.key, {"versionId": copy.id})
            label = label_in(head)
            label = FOREIGN if label == MARKER else label
            self._remember(copy.key, copy.id, label)
        return label

    def _remember(self, key: str, version_id: str, label: str) -> None:
        if version_id and version_id != NULL:  # The version `null` can be replaced.
            if len(self.labels) >= LABELS_MAX:
                del self.labels[next(iter(self.labels))]
            self.labels[key, version_id] = label

    async def _match_tags(self, original: Original, query: dict[str, str]) -> Difference | None:
        """Give a copy the tags of its original. Return "different" if it had others."""
        note = next((note for note in original.version.notes if note.name == TAGS), None)
        # A label names the version, so such a copy has got the first tags with its content.
        if self.task == "follow" and query and (note is None or not note.stamp):
            return None
        tags = tags_of(original.version)
        if await self.uploader.read_tags(original.key, query) in (None, tags):
            return None
        if self.task != "compare":
            await self.uploader.write_tags(original.key, query, tags)
        return "different"


def _label(original: Original) -> str:
    return MARKER if is_delete_marker(original.version) else label_of(original)


def _summary(original: Original | None) -> object:
    return original and (label_of(original), tags_of(original.version))
