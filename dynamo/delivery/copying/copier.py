"""One mirror at work: it finds out what the other bucket can do, and copies files accordingly."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import attrs
import msgspec
from twisted.internet.defer import DeferredLock

from dynamo.coordinator.coordinator import Coordinator
from dynamo.coordinator.secrets.encryption import default_key
from dynamo.core.delivery.mirrors import MirrorRule, note_site
from dynamo.core.delivery.offers import BODY_BYTES_MAX, RESOURCE, Greeting
from dynamo.core.feed.changes import Change
from dynamo.core.versions.bucket import Bucket
from dynamo.core.versions.file_versions import versioning_of
from dynamo.delivery.copying.bucket_setup import greet, make_bucket, offers_versions
from dynamo.delivery.copying.matching import Labels, Matching
from dynamo.delivery.copying.offering import Offering
from dynamo.delivery.copying.originals import Mismatch, Originals, Task, Wanted
from dynamo.delivery.copying.receiving import site_of
from dynamo.delivery.copying.remote_bucket import RemoteBucket, StoreRefused, xml_in
from dynamo.delivery.copying.uploading import Uploader
from dynamo.delivery.targets import DeliveryFailed
from dynamo.errors import NotReady

BATCH_MAX = 50
"""Files that are offered together."""

RECHECK_S = 30.0
"""Seconds for which a mirror relies on what it has learned about the other bucket."""

OTHER_STORE = "s3"
"""Stands for the site of a bucket in a store of another kind, which tells none."""

_greeting = msgspec.json.Decoder(Greeting)


@attrs.frozen(kw_only=True)
class Abilities:
    """The things that the bucket at a remote can do for a mirror."""

    site: str
    has_versions: bool
    greeting: Greeting | None = None
    """None unless the bucket takes the offers of this mirror."""


async def _look_at(target: RemoteBucket, source: Bucket) -> Abilities | None:
    """Return what a bucket can do, or None if it is missing. If need be, enable its versioning.

    Raise `DeliveryFailed` if it cannot be used.
    """
    answer = await greet(target, RESOURCE)
    if answer is None:
        return None
    try:
        greeting = _greeting.decode(answer.body)
    except (msgspec.MsgspecError, ValueError):
        xml_in(answer)
        has_versions = await offers_versions(target, source)
        return Abilities(site=OTHER_STORE, has_versions=has_versions)
    wants_versions = bool(versioning_of(source.properties))
    can_merge = greeting.keeps_latest and greeting.is_owner
    if greeting.has_mirrors and not can_merge:
        raise DeliveryFailed(_explain_refusal(greeting, target.name), is_down=True)
    has_versions = greeting.has_versions
    if wants_versions and not has_versions and can_merge:
        has_versions = await offers_versions(target, source)
    # An offer would pass by what only that bucket does: keeping versions, or encrypting.
    does_more = has_versions > wants_versions or greeting.encrypts > (
        default_key(source) is not None
    )
    takes_offers = can_merge and (greeting.has_mirrors or not does_more)
    return Abilities(
        site=greeting.site[:32],
        has_versions=has_versions,
        greeting=greeting if takes_offers else None,
    )


def _explain_refusal(greeting: Greeting, name: str) -> str:
    start = "The other bucket has mirrors itself, so changes could go round for ever unless"
    if not greeting.keeps_latest:
        command = f"dynamo bucket set {name} --conflicts latest"
        return f"{start} it keeps only the latest of concurrent versions. Run there: {command}"
    return f"{start} the key owns it. Run there: dynamo key allow KEY --owner {name}"


async def prepare(
    coordinator: Coordinator, source: Bucket, remote: str, target: RemoteBucket
) -> Abilities:
    """Return what a bucket at the remote with this name can do. If it is missing, make it.

    If it is not the one that the mirrors of `source` have filled, they begin again with all files.
    """

    async def note(site: str) -> None:
        now_ms = coordinator.writer.wall_ms()
        edit = partial(note_site, place=(remote, target.name), site=site, now_ms=now_ms)
        if edit((await coordinator.find_bucket(source.name)).properties):
            await coordinator.change_documents(source.name, edit)

    found = await _look_at(target, source)
    if found is None:
        # The loss is noted first, because a bucket that was made again may look like the old one.
        await note("")
        await make_bucket(target, source)
        found = await _look_at(target, source)
    if found is None:
        raise DeliveryFailed(
            f"The other store has not made the bucket {target.name}.", is_down=True
        )
    await note(found.site)
    return found


@attrs.define(eq=False)
class Copier:
    """Sends the changes of a bucket for one of its mirrors. This is a `ChangeSender`."""

    coordinator: Coordinator
    bucket: Bucket
    mirror: MirrorRule
    target: RemoteBucket
    _uploader: Uploader = attrs.field(
        default=attrs.Factory(lambda self: Uploader(self.target), takes_self=True)
    )
    _labels: Labels = attrs.field(factory=dict)
    _abilities: Abilities | None = None
    _recheck_at: float = 0.0
    _looking: DeferredLock = attrs.field(factory=DeferredLock)

    @property
    def address(self) -> str:
        """Return where the files go."""
        return f"{self.target.remote.url}/{self.mirror.bucket}"

    @property
    def batch_max(self) -> int:
        """Return the most changes that `send` takes."""
        return BATCH_MAX if self._abilities and self._abilities.greeting else 1

    @property
    def alone_above(self) -> int:
        """Return the size of the largest file that is sent together with others."""
        return BODY_BYTES_MAX

    def is_wanted(self, change: Change) -> bool:
        """Return True, because even after a delete older versions may have to be copied."""
        return True

    async def check(self) -> None:
        """Raise `DeliveryFailed` if the other bucket cannot be used. Notice if it was lost."""
        await self.find_abilities()

    async def send(self, changes: Sequence[Change]) -> None:
        """Return when the copies of these files are like their originals are now."""
        files = [Wanted(change.key, change.time_ms, change.version) for change in changes]
        for mismatch in (await self.copy(files, "follow")).values():
            if mismatch.difference == "failed":
                raise DeliveryFailed(mismatch.reason)

    async def copy(self, files: Sequence[Wanted], task: Task) -> dict[str, Mismatch]:
        """Do a task for some files, and return those whose copies differed."""
        abilities = await self.find_abilities()
        originals, deletes = Originals(self.coordinator, self.bucket), self.mirror.copies_deletes
        way: Offering | Matching
        if abilities.greeting is None:
            versions = abilities.has_versions and bool(versioning_of(self.bucket.properties))
            way = Matching(originals, self._uploader, self._labels, versions, deletes, task)
        else:
            site = site_of(self.coordinator, self.bucket)
            way = Offering(originals, self.target, site, abilities.greeting, deletes, task)
        try:
            return await way.copy(files)
        except DeliveryFailed:
            self._recheck_at = 0.0
            raise

    async def find_abilities(self) -> Abilities:
        """Return what the other bucket can do. Raise `DeliveryFailed` if it cannot be used."""
        async with self._looking:
            bucket = await self.coordinator.find_bucket(self.bucket.name)
            if bucket.bucket_id != self.bucket.bucket_id:
                raise NotReady("The bucket was deleted and made again.")
            now = self.target.clock.seconds()
            if self._abilities is None or now >= self._recheck_at or bucket != self.bucket:
                self._recheck_at, self.bucket = 0.0, bucket
                try:
                    self._abilities = await prepare(
                        self.coordinator, bucket, self.mirror.remote, self.target
                    )
                except StoreRefused as error:
                    raise DeliveryFailed(str(error), is_down=True) from None
                self._recheck_at = now + RECHECK_S
            return self._abilities
