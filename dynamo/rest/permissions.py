"""The rights of a request's client, as the handlers for buckets and files ask for them.

An action is "see", "read", "list", "write" or "configure". Where the policy of a bucket tells finer
ones apart, it is the name that S3 has for it, such as "DeleteObject". A route may also need:

    "see bucket"    a right in the bucket, whichever it is
    "make bucket"   the right to make buckets, or to configure this one if it exists
    "own bucket"    the right to change the grants in the bucket

The admin may configure all buckets, but may not read or write files.
"""

from __future__ import annotations

from typing import cast

from dynamo.http.request import EVERYBODY, Identity, Request
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.conditions import Guard
from dynamo.kernel.model.record import Version


class ClientRights(Identity):
    """The rights of a client who may do everything.

    A gate sets `request.access` to a subclass that refuses, such as
    `dynamo.features.access.gate.LimitedAccess`. The methods `require…` then raise `AccessDenied`.
    """

    def author(self) -> str:
        """Return the client as the author of a version, "" if nobody has asked who it is."""
        return ""

    def require(self, action: str, bucket: str, key: str = "") -> None:
        """Require the right to do something with a bucket, or with the file `key`."""

    async def look_and_require(self, action: str, bucket: str, key: str = "") -> None:
        """Do as `require`, for names that are not in the path, and so were not seen by the gate.

        This node may have to learn of the bucket first, and of who owns the file.
        """

    def require_making(self, bucket: str) -> None:
        """Require the right to make this bucket, or to set its properties."""

    def owner_of_new_bucket(self) -> str:
        """Return the key that owns a bucket which this client creates, "" for none."""
        return self.key_id

    def require_stored(self, bucket: str, key: str, version: Version) -> None:
        """Require the right to read this version. It may belong to another user than its bucket."""

    def require_old(self, bucket: str, key: str, version: Version | None) -> None:
        """Require the right to read an old version, or to learn that there is no such version."""

    def guard_of(self, bucket: str, key: str) -> Guard | None:
        """Return the condition that a change of a file must have, if there is one.

        A guest may change a file only as long as no file of somebody else is there.
        """
        return None

    def sees(self, bucket: Bucket) -> bool:
        """Return True if the client may know that a bucket exists."""
        return True

    def can_store(self) -> bool:
        """Return True if the client may store files in some bucket, without asking its policy."""
        return True


_EVERYTHING = ClientRights()


def rights_of(request: Request) -> ClientRights:
    """Return the rights of a request's client."""
    return _EVERYTHING if request.access is EVERYBODY else cast("ClientRights", request.access)
