"""The rights of a request's client, as handlers ask for them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Literal

import attrs

from dynamo.features.access.rules.acl import Acl, decode_acl
from dynamo.features.access.rules.bucket_rules import ACL
from dynamo.features.access.rules.signature_v4 import FrameSigner
from dynamo.features.s3.tag_rules import tags_of
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.conditions import Guard
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.record import Version


@attrs.frozen
class StoredRights:
    """The parts of a stored object that matter for access to it."""

    acl: Acl | None
    """The access control list, None if the object belongs to the bucket's owner alone."""

    tags: Mapping[str, str]
    is_own_upload: bool = False
    """True if the client uploads the object now, and not for the owner of the bucket."""


def stored_rights(version: Version) -> StoredRights | None:
    """Return what is stored with a version and matters for access, None if there is nothing."""
    if not version.notes:
        return None
    acl = text_of(version.notes, ACL)
    return StoredRights(decode_acl(acl) if acl else None, tags_of(version))


class RequestAccess:
    """The rights of a client who may do everything, as on a node with `access: open`.

    `dynamo.features.access.gate` has the class for clients with limited rights.
    """

    kind: Literal["everybody", "nobody", "key", "admin", "metrics"] = "everybody"
    """The kind of client: "everybody" if no client needs a key, "nobody" if this one has none."""

    key_id = ""
    """The client's access key, "" if it has none."""

    is_limited = False
    """True if this client has to prove its rights."""

    is_provisional = False
    """True if a handler must ask `confirm` just before it changes something."""

    guards: Mapping[tuple[str, str], Guard] = {}
    """The conditions that a change must have, by bucket and key, if `require` has allowed it only
    because no file of somebody else was there."""

    def guard_of(self, bucket: str, key: str) -> Guard | None:
        """Return the condition that a change of a file must have, if there is one."""
        return self.guards.get((bucket, key))

    def require(
        self, action: str, bucket: str, key: str = "", stored: StoredRights | None = None
    ) -> None:
        """Raise `AccessDenied` unless `is_allowed`. An administrator may also change buckets."""

    def confirm(self) -> None:
        """Raise `AccessDenied` if the client has lost its key, its token or a right since it asked.

        A client can send a body so slowly that it has lost its right when the body is complete. And
        a request for a bucket that does not exist is allowed, so that its client learns this.
        Another client may have made the bucket since.
        """

    def is_allowed(
        self, action: str, bucket: str, key: str = "", stored: StoredRights | None = None
    ) -> bool:
        """Return True if the client may do something with a bucket or with the file `key`.

        `action` is an `Action`, or a name in `dynamo.features.access.rules.s3_actions`. In a
        request to S3, "" stands for the operation that the request names. `stored` describes the
        stored file, if the action is about one.
        """
        return True

    def is_guest_writer(self, bucket: str, key: str) -> bool:
        """Return True if the client's right to change a file depends on who owns the file."""
        return False

    async def look_at_file(self, bucket: str, key: str) -> None:
        """Find out who owns a file, if the client's right to replace or delete it depends on that.

        Without this, `require` takes the file for that of somebody else.
        """

    def require_stored(self, bucket: str, key: str, version: Version) -> None:
        """Raise `AccessDenied` if a client that may read a bucket's files may not read this one.

        It may belong to another user (`dynamo.features.access.rules.bucket_rules`).
        """
        if version.notes:
            self.require("GetObject", bucket, key, stored_rights(version))

    def require_making(self, bucket: str) -> None:
        """Raise `AccessDenied` unless the client may make this bucket, or set its properties."""

    def owner_of_upload(self, bucket: str, key: str) -> str | None:
        """Return the access key that will own an object if this client uploads it.

        None stands for the owner of the bucket, and "" for a client without a key.
        """
        return None

    def signed_by(
        self, key_id: str, make_signature: Callable[[str], bytes], given: bytes
    ) -> RequestAccess:
        """Return the rights of an access key that has signed the body.

        `make_signature` makes the signature with a secret. Raise `AccessDenied` if it is not the
        `given` one.
        """
        return self

    def frame_signer(self) -> FrameSigner | None:
        """Return what checks the signatures inside a body, or None if they need no check."""
        return None

    def sees(self, bucket: Bucket) -> bool:
        """Return True if the client may know that a bucket exists."""
        return True

    def can_store(self) -> bool:
        """Return True if the client may store files in some bucket, without asking its policy."""
        return True

    def has_right_in(self, bucket: Bucket) -> bool:
        """Return True if the client's access key has a right in the bucket."""
        return True


EVERYTHING = RequestAccess()
