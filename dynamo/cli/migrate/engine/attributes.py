"""Reads the tags and locks of a version, and names those that the source does not reveal."""

from xml.etree.ElementTree import Element

import attrs
from msgspec.structs import replace

from dynamo.cli.migrate.engine.files import SourceFiles
from dynamo.cli.migrate.engine.report import Report
from dynamo.cli.migrate.engine.source import SourceError
from dynamo.features.migration.rules.entries import (
    LOCK_PREFIX,
    Headers,
    SourceEntry,
    list_omissions,
    read_attributes,
)
from dynamo.features.migration.rules.protocol import Attributes
from dynamo.features.tags.rules import decode_tags


@attrs.frozen
class _Document:
    query_name: str
    root_tag: str
    subject: str
    action: str


_TAGS = _Document("tagging", "Tagging", "tags", "s3:GetObjectTagging")
_RETENTION = _Document("retention", "Retention", "retention periods", "s3:GetObjectRetention")
_HOLD = _Document("legal-hold", "LegalHold", "legal holds", "s3:GetObjectLegalHold")

_UNSET_CODES = ("NoSuchTagSet", "NoSuchObjectLockConfiguration", "NoSuchObjectLegalHold")
_NO_LOCK_CODES = ("InvalidRequest", "ObjectLockConfigurationNotFoundError")
"""What a bucket without object lock answers."""


@attrs.frozen(repr=False)
class AttributeReader:
    """Threads may share it.

    Listings and headers omit what the key may not read. So unless the key is MinIO's root, an
    omission is confirmed by a request, which fails for such a key.
    """

    files: SourceFiles
    report: Report
    _unread: set[_Document] = attrs.field(factory=set, init=False)
    """These were refused once, and are named as a loss. No further omission is confirmed."""

    _unsupported: set[_Document] = attrs.field(factory=set, init=False)

    def read(self, entry: SourceEntry, headers: Headers, copied: Attributes) -> Attributes:
        """Return the attributes of a version that has these headers. Raises `SourceError`.

        Those that stay unknown keep their value in `copied`.
        """
        if entry.is_from_drives and entry.attributes is not None:
            return entry.attributes
        tags = self._read_tags(entry, headers, had_tags=bool(copied.tags))
        retention = self._read_retention(entry, headers)
        hold = self._read_hold(entry, headers)
        known = {**headers, **(retention or {}), **(hold or {})}
        try:
            attributes = read_attributes(known, (tags or {}).items())
        except ValueError as error:
            raise SourceError(f"Its lock {error}.", 200) from None
        for omission in list_omissions(known):
            self.report.add_loss(omission, entry.key)
        return replace(
            attributes,
            tags=copied.tags if tags is None else attributes.tags,
            retention=copied.retention if retention is None else attributes.retention,
            legal_hold=copied.legal_hold if hold is None else attributes.legal_hold,
        )

    def _read_tags(
        self, entry: SourceEntry, headers: Headers, *, had_tags: bool
    ) -> dict[str, str] | None:
        tags = decode_tags(entry.attributes.tags) if entry.attributes else {}
        count = headers.get("x-amz-tagging-count", "0")
        is_omitted = not tags and count == "0"
        # SeaweedFS counts the tags for any reader, and can take seconds to send their document.
        is_seaweedfs = headers.get("server", "").startswith("SeaweedFS")
        is_proven = (self.files.store.is_root or is_seaweedfs) and not had_tags
        if count == str(len(tags)) and (not is_omitted or is_proven):
            return tags
        if (root := self._request(entry, _TAGS, is_omitted=is_omitted)) is None:
            return None
        elements = root.iterfind("TagSet/Tag")
        return {tag.findtext("Key", ""): tag.findtext("Value", "") for tag in elements}

    def _read_retention(self, entry: SourceEntry, headers: Headers) -> Headers | None:
        """Return what the headers lack, or None if that is unknown. Likewise `_read_hold`."""
        if self._has_lock_header(headers, "mode"):
            return {}
        if (root := self._request(entry, _RETENTION)) is None:
            return None
        tags = {"mode": "Mode", "retain-until-date": "RetainUntilDate", "event-hold": "EventHold"}
        return {LOCK_PREFIX + name: root.findtext(tag, "") for name, tag in tags.items()}

    def _read_hold(self, entry: SourceEntry, headers: Headers) -> Headers | None:
        if self._has_lock_header(headers, "legal-hold"):
            return {}
        if (root := self._request(entry, _HOLD)) is None:
            return None
        return {LOCK_PREFIX + "legal-hold": "ON" if root.findtext("Status") == "ON" else ""}

    def _has_lock_header(self, headers: Headers, name: str) -> bool:
        """Return True if a header is present, or if its absence proves that it has no value."""
        files = self.files
        return LOCK_PREFIX + name in headers or files.store.is_root or not files.may_have_locks

    def _request(
        self, entry: SourceEntry, document: _Document, *, is_omitted: bool = True
    ) -> Element | None:
        """Return a document, which is empty if it is not set, or None if it is not revealed."""
        unset = Element(document.root_tag)
        if is_omitted and document in self._unsupported:
            return unset
        if is_omitted and document in self._unread:
            return None
        try:
            root = self.files.read_document(entry, document.query_name)
            if root.tag.endswith(document.root_tag):
                return root
            reason = "The source sent another document."
        except SourceError as error:
            if error.is_temporary or error.is_absence:
                raise
            if error.code in _UNSET_CODES:
                return unset
            has_no_locks = document is not _TAGS and error.code in _NO_LOCK_CODES
            if is_omitted and (error.status in (405, 501) or has_no_locks):
                self._unsupported.add(document)
                return unset
            reason = f"The source returned {error.status} {error.code}".strip() + "."
        self._unread.add(document)
        self.report.add_loss(
            f"The {document.subject} of its files could not be read, so the copies may lack them. "
            f"{reason} Check that the key has the permission {document.action}."
        )
        return None
