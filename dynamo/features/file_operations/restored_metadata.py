"""Copies tags, locks and the ACL to a restored version, and warns about those it cannot copy."""

import attrs
import msgspec

from dynamo.api.copies import Remark
from dynamo.features.access.permissions import (
    RequestAccess,
    arguments_from_attributes,
    object_permissions,
)
from dynamo.features.access.rules.acl import (
    Acl,
    decode_acl,
    encode_acl,
    private_acl,
    public_canned_acl_name,
)
from dynamo.features.access.rules.bucket_rules import ACL, rules_of
from dynamo.features.access.rules.operation import Arguments, ObjectPermissions
from dynamo.features.object_lock.rules import EARLIER_CONFIG, default_retention, retention_of
from dynamo.features.tags.rules import TAGS
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.formats.merge_attributes import LEGAL_HOLD, RETENTION
from dynamo.kernel.model.formats.versions import LOCK
from dynamo.kernel.model.record import Version


@attrs.define(eq=False, repr=False)
class RestoreMetadataBuilder:
    """Builds the mutable metadata for a restored copy of the version `old_version`.

    Copying an attribute requires the S3 permissions to read and to set it.
    """

    access: RequestAccess
    bucket: Bucket
    key: str
    old_version: Version
    source: Arguments
    """The arguments for reading `old_version`."""

    _upload: Arguments = attrs.field(init=False)
    notes: dict[str, str] = attrs.field(factory=dict)
    remarks: list[Remark] = attrs.field(factory=list)

    def collect_attributes(self, now_ms: int) -> None:
        """Collect the attributes and warnings. Raise `AccessDenied` unless it can keep its tags."""
        self._upload = arguments_from_attributes(
            {note.name: note.text for note in self.old_version.notes}
        )
        self.access.require("PutObject", self.bucket.name, self.key, None, self._upload)
        self._keep_tags()
        self._keep_locks(now_ms)
        self._keep_acl()

    def _keep_tags(self) -> None:
        """Copy the tags or fail, because a policy may rely on them to protect the file."""
        if tags := text_of(self.old_version.notes, TAGS):
            file = self.bucket.name, self.key
            self.access.require(
                "CopyTags", *file, object_permissions(self.old_version), self.source
            )
            self.access.require("PutObjectTagging", *file, self._new_permissions(), self._upload)
            self.notes[TAGS] = tags

    def _keep_locks(self, now_ms: int) -> None:
        retention = retention_of(self.old_version)
        is_active = retention is not None and retention.until_ms > now_ms
        self._keep_lock(RETENTION, "GetObjectRetention", "PutObjectRetention", is_active)
        if default_retention(self.bucket.properties):
            self.notes[EARLIER_CONFIG] = self.bucket.properties.document(LOCK)
        is_held = text_of(self.old_version.notes, LEGAL_HOLD) == "ON"
        self._keep_lock(LEGAL_HOLD, "GetObjectLegalHold", "PutObjectLegalHold", is_held)

    def _keep_lock(self, name: str, read_action: str, write_action: str, protects: bool) -> None:
        if not (text := text_of(self.old_version.notes, name)):
            return
        if self._can_copy(read_action, write_action):
            self.notes[name] = text
        elif protects:
            lock_name = name.replace("-", " ")
            reason = (
                f"The {lock_name} stays only on the old version, because this key may not set one."
            )
            self.remarks.append(Remark("no_lock", reason))

    def _keep_acl(self) -> None:
        rules = rules_of(self.bucket)
        text = text_of(self.old_version.notes, ACL)
        if not rules.has_acls:
            return
        owner = self.access.owner_of_upload(self.bucket.name, self.key, self._upload)
        if owner and owner != self.bucket.properties.owner:
            self.notes[ACL] = encode_acl(private_acl(owner))
        if not text or text == self.notes.get(ACL):
            return
        if decode_acl(text).is_public and rules.block.block_public_acls:
            reason = "the bucket's public access block forbids public ACLs"
        elif self._can_set_acl(decode_acl(text)):
            self.notes[ACL] = text
            return
        else:
            reason = "this key may not change ACLs"
        self.remarks.append(Remark("no_acl", f"The file is private now, because {reason}."))

    def _can_set_acl(self, acl: Acl) -> bool:
        arguments = msgspec.structs.replace(
            self._upload, canned_acl=public_canned_acl_name(acl), grantees=acl.grantees
        )
        stored = object_permissions(self.old_version)
        return self.access.is_allowed("PutObjectAcl", self.bucket.name, self.key, stored, arguments)

    def _can_copy(self, read_action: str, write_action: str) -> bool:
        is_allowed = self.access.is_allowed
        file = (self.bucket.name, self.key)
        can_read = is_allowed(read_action, *file, object_permissions(self.old_version), self.source)
        return can_read and is_allowed(write_action, *file, self._new_permissions(), self._upload)

    def _new_permissions(self) -> ObjectPermissions:
        return self.access.describe_upload(self.bucket.name, self.key, self._upload)
