"""Reads the source's identity, buckets, settings and users."""

from __future__ import annotations

import json
from collections.abc import Mapping
from io import BytesIO
from itertools import islice
from xml.etree.ElementTree import Element
from zipfile import BadZipFile, ZipFile

import attrs
import msgspec

from dynamo.client.failure import Failure
from dynamo.features.access.commands.minio_export import Json, read_export
from dynamo.features.migration.engine.source import SourceClient, SourceError
from dynamo.features.migration.rules.entries import read_date_ms
from dynamo.features.migration.rules.protocol import SourceSettings
from dynamo.features.migration.rules.state import SourceIdentity
from dynamo.features.mirrors.rules.offers import RESOURCE, Greeting
from dynamo.text.xml_tree import parse_xml_tree

ADMIN_PATH = "/minio/admin/v3/"

UPLOADS_NAMED_MAX = 3

_MINIO_OWNER = "02d6176db174dc93cb1b899f7c6078f08654445fe8cf1b6ce98d8855f66bdbf4"
"""The owner of everything in MinIO. A proxy may replace the header `Server`, but not this."""

_DOCUMENTS = (
    *("versioning", "object-lock", "encryption", "tagging", "cors"),
    *("lifecycle", "notification", "policy", "website", "replication"),
)
_ACCESS_DOCUMENTS = ("publicAccessBlock", "ownershipControls")
"""The restrictions of public access, which MinIO does not have."""

_KEY_ADVICE = "Check the URL, and the key in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY."


@attrs.frozen(repr=False)
class SourceStore:
    client: SourceClient
    identity: SourceIdentity
    export: Mapping[str, Json] | None
    """MinIO's users and policies, or None if the key may not read them."""

    @classmethod
    def identify(cls, client: SourceClient) -> SourceStore:
        """Find out what the source is, and what its key may do. Raises `Failure`."""
        url = client.url.origin
        try:
            root = client.get_xml("/")
            if root.tag != "ListAllMyBucketsResult":
                raise SourceError(f"{url} is not the S3 port of a store.", 200)
            if root.findtext("Owner/ID") != _MINIO_OWNER:
                return cls(client, SourceIdentity(url), None)
            deployment_id = str(_read_admin_json(client, "info").get("deploymentID", ""))
            export = _read_export(client)
        except SourceError as error:
            raise error.to_failure(_KEY_ADVICE) from None
        key = client.key
        # The export has every permanent key but root's.
        is_root = (
            export is not None
            and not key.session_token
            and key.id not in {*export["users"], *export["svcaccts"]}
        )
        return cls(
            client, SourceIdentity(url, True, deployment_id, "" if is_root else key.id), export
        )

    @property
    def is_root(self) -> bool:
        return self.identity.is_minio and not self.identity.limited_key_id

    def reread_export(self) -> Mapping[str, Json]:
        """Return MinIO's users and policies as they are now. Raises `Failure`."""
        try:
            export = _read_export(self.client)
        except SourceError as error:
            raise error.to_failure() from None
        if export is None:
            raise Failure("The source no longer shows its users to this key.", ends_all=True)
        return export

    def list_buckets(self) -> dict[str, int]:
        """Return each bucket's creation date. Raises `Failure`, so it also tests the connection."""
        try:
            root = self.client.get_xml("/")
            return {
                bucket.findtext("Name", ""): read_date_ms(bucket.findtext("CreationDate", ""))
                for bucket in root.iterfind("Buckets/Bucket")
            }
        except SourceError as error:
            raise error.to_failure("Run the command again when it is available.") from None
        except ValueError as error:
            raise Failure(f"The source's list of buckets {error}.", ends_all=True) from None

    def read_site_id(self, bucket: str) -> str:
        """Return a bucket's unique id, or "" if the source runs other software. Raise `Failure`."""
        if self.identity.is_minio:
            return ""
        try:
            greeting = self.client.get(f"/{bucket}", {RESOURCE: "", "max-keys": "1"})
            return msgspec.json.decode(greeting, type=Greeting).site
        except SourceError as error:
            if error.is_temporary:
                raise error.to_failure("Run the command again when it is available.") from None
            return ""
        except (msgspec.MsgspecError, ValueError):
            return ""

    def read_settings(self, bucket: str) -> SourceSettings:
        """Raises `SourceError`."""
        documents = {}
        unread_names = []
        for name in _DOCUMENTS + (() if self.identity.is_minio else _ACCESS_DOCUMENTS):
            try:
                document = self.client.get(f"/{bucket}", {name: ""})
            except SourceError as error:
                if error.is_temporary or error.store_code == "NoSuchBucket":
                    raise
                # MinIO's own errors have a code, so one without it comes from a proxy.
                is_from_proxy = (
                    self.identity.is_minio and error.status != 204 and not error.store_code
                )
                if error.status not in (204, 404, 405, 501) or is_from_proxy:
                    unread_names.append(name)
            else:
                if not _is_blank(document):
                    documents[name] = document
        quota_bytes = 0
        if self.identity.is_minio:
            quota = _read_admin_json(self.client, "get-bucket-quota", {"bucket": bucket})
            unread_names += [] if quota else ["quota"]
            if quota.get("quotatype") in (None, "", "hard"):
                quota_bytes = int(quota.get("size") or quota.get("quota") or 0)
        return SourceSettings(documents, quota_bytes, tuple(unread_names))

    def list_upload_keys(self, bucket: str) -> list[str]:
        """Return the keys of some unfinished uploads, if the source reveals them."""
        root = self._read_optional(f"/{bucket}", {"uploads": ""})
        uploads = () if root is None else root.iterfind("Upload")
        names = (
            (upload.findtext("Key", ""), upload.findtext("UploadId", "")) for upload in uploads
        )
        # MinIO lists the uploads of all buckets.
        keys = (
            key
            for key, upload_id in names
            if self._read_optional(f"/{bucket}/{key}", {"uploadId": upload_id, "max-parts": "1"})
            is not None
        )
        return list(islice(keys, UPLOADS_NAMED_MAX))

    def _read_optional(self, path: str, query: Mapping[str, str]) -> Element | None:
        try:
            return self.client.get_xml(path, query)
        except SourceError as error:
            if error.is_temporary:
                raise
            return None


def _is_blank(document: bytes) -> bool:
    """Return True for an empty setting, and for the listing that some stores send instead."""
    try:
        root = parse_xml_tree(document)
    except ValueError:
        return not document.strip()
    return root.tag == "ListBucketResult" or not "".join(root.itertext()).strip()


def _read_admin(client: SourceClient, name: str, query: Mapping[str, str] | None = None) -> bytes:
    """Return an answer of MinIO's admin API, or nothing if that is closed to the key."""
    try:
        return client.get(ADMIN_PATH + name, query)
    except SourceError as error:
        if error.is_temporary:
            raise
        return b'{"size": 0}' if error.store_code == "XMinioAdminNoSuchQuotaConfiguration" else b""


def _read_admin_json(
    client: SourceClient, name: str, query: Mapping[str, str] | None = None
) -> Json:
    try:
        answer = json.loads(_read_admin(client, name, query))
    except ValueError:
        return {}
    return answer if isinstance(answer, dict) else {}


def _read_export(client: SourceClient) -> Mapping[str, Json] | None:
    try:
        with ZipFile(BytesIO(_read_admin(client, "export-iam"))) as archive:
            return read_export(archive)
    except (BadZipFile, KeyError, ValueError):
        return None
