"""Reads the source's identity, buckets, settings and users."""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from io import BytesIO
from itertools import islice
from xml.etree.ElementTree import Element
from zipfile import BadZipFile, ZipFile

import attrs
import msgspec

from dynamo.cli.keys.minio_export import Json, read_export
from dynamo.cli.migrate.engine.source import SourceClient, SourceError
from dynamo.client.failure import Failure
from dynamo.features.migration.rules.entries import read_date_ms
from dynamo.features.migration.rules.protocol import SourceSettings
from dynamo.features.migration.rules.state import SourceIdentity
from dynamo.features.mirrors.rules.offers import RESOURCE, Greeting
from dynamo.text.xml_tree import parse_xml_tree

ADMIN_PATH = "/minio/admin/v3/"

UPLOADS_NAMED_MAX = 3
BUCKET_PAGE_SIZE = 10_000
BUCKET_PAGES_MAX = 1000

_MINIO_OWNER = "02d6176db174dc93cb1b899f7c6078f08654445fe8cf1b6ce98d8855f66bdbf4"
"""The owner of everything in MinIO. A proxy may replace the header `Server`, but not this."""

_CLOUD_OWNER = re.compile("([0-9a-f]{32,})?")
"""An account at AWS or R2, or an unknown owner. Garage, SeaweedFS and this store name a user."""

_DOCUMENTS = (
    *("versioning", "object-lock", "encryption", "tagging", "cors"),
    *("lifecycle", "notification", "policy", "website", "replication"),
)
_ACCESS_DOCUMENTS = ("publicAccessBlock", "ownershipControls")
"""The restrictions of public access, which MinIO does not have."""

_ABSENT_WITHOUT_CODE = ("cors", "lifecycle", "website")
"""The settings whose absence a store such as Garage may report with an empty 404."""

_KEY_ADVICE = "Check the URL, and the key in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY."
_LISTING_ADVICE = (
    "If the key may not list all buckets (s3:ListAllMyBuckets), name the buckets after the URL."
)


@attrs.frozen(repr=False)
class SourceStore:
    client: SourceClient
    identity: SourceIdentity
    export: Mapping[str, Json] | None
    """MinIO's users and policies, or None if the key may not read them."""

    named_buckets: Sequence[str] = ()
    """The buckets that the user has named. The key need not be able to list them."""

    encodes_metadata: bool = False
    """True if it may send metadata in the form of RFC 2047, which other stores send as stored."""

    @classmethod
    def identify(cls, client: SourceClient, named_buckets: Sequence[str] = ()) -> SourceStore:
        """Find out what the source is, and what its key may do. Raises `Failure`."""
        url = client.url.origin
        try:
            if (owner := _read_owner(client, named_buckets) or "") != _MINIO_OWNER:
                is_cloud = bool(_CLOUD_OWNER.fullmatch(owner)) and owner != client.key.id
                return cls(client, SourceIdentity(url), None, named_buckets, is_cloud)
            deployment_id = str(_read_admin_json(client, "info").get("deploymentID", ""))
            export = _read_export(client)
        except SourceError as error:
            raise error.to_failure(
                _LISTING_ADVICE if error.code == "AccessDenied" else _KEY_ADVICE
            ) from None
        key = client.key
        # The export has every permanent key but root's.
        is_root = (
            export is not None
            and not key.session_token
            and key.id not in {*export["users"], *export["svcaccts"]}
        )
        identity = SourceIdentity(url, True, deployment_id, "" if is_root else key.id)
        return cls(client, identity, export, named_buckets)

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
        """Return each bucket's creation date, or 0 if the source does not reveal it.

        Raises `Failure`, so it also tests the connection.
        """
        try:
            try:
                dates = dict(_list_own_buckets(self.client))
            except SourceError as error:
                if error.code != "AccessDenied" or not self.named_buckets:
                    raise
                dates = {}
            # AWS also omits the buckets of other accounts.
            other_names = (name for name in self.named_buckets if name not in dates)
            return dates | {name: 0 for name in other_names if _may_exist(self.client, name)}
        except SourceError as error:
            raise error.to_failure(_KEY_ADVICE) from None
        except ValueError as error:
            raise Failure(t"The source's list of buckets {error:lines}.", ends_all=True) from None

    def read_site_id(self, bucket: str) -> str:
        """Return a bucket's unique id, or "" if the source runs other software. Raise `Failure`."""
        if self.identity.is_minio:
            return ""
        try:
            greeting = self.client.get(f"/{bucket}", {RESOURCE: "", "max-keys": "1"})
            return msgspec.json.decode(greeting, type=Greeting).site
        except SourceError as error:
            if error.is_temporary:
                raise error.to_failure() from None
            return ""
        except msgspec.MsgspecError, ValueError:
            return ""

    def read_settings(self, bucket: str) -> SourceSettings:
        """Raises `SourceError`."""
        documents = {}
        unread_names = []
        for name in _DOCUMENTS + (() if self.identity.is_minio else _ACCESS_DOCUMENTS):
            try:
                document = self.client.get(f"/{bucket}", {name: ""})
            except SourceError as error:
                if error.is_temporary or error.code == "NoSuchBucket":
                    raise
                # A store's own errors have a code, so one without it comes from a proxy.
                has_codes = self.identity.is_minio or name not in _ABSENT_WITHOUT_CODE
                is_from_proxy = has_codes and error.status != 204 and not error.code
                if error.status not in (204, 404, 405, 501) or is_from_proxy:
                    unread_names.append(name)
            else:
                if not _is_blank(document):
                    documents[name] = document
        if unread_names:  # No migration begins for a bucket that cannot even be listed.
            _list_first_file(self.client, bucket)
        quota_bytes = 0
        if self.identity.is_minio:
            quota = _read_admin_json(self.client, "get-bucket-quota", {"bucket": bucket})
            unread_names += [] if quota else ["quota"]
            if quota.get("quotatype") in (None, "", "hard"):
                quota_bytes = int(quota.get("size") or quota.get("quota") or 0)
        return SourceSettings(documents, quota_bytes, tuple(unread_names))

    def list_upload_keys(self, bucket: str) -> list[str]:
        """Return the keys of some unfinished uploads. Raises `SourceError`."""
        try:
            uploads = self.client.get_xml(f"/{bucket}", {"uploads": ""}).iterfind("Upload")
        except SourceError as error:
            if error.status not in (405, 501):
                raise
            return []
        names = (
            (upload.findtext("Key", ""), upload.findtext("UploadId", "")) for upload in uploads
        )
        # MinIO lists the uploads of all buckets.
        keys = (
            key
            for key, upload_id in names
            if not self.identity.is_minio or self._has_upload(bucket, key, upload_id)
        )
        return list(islice(keys, UPLOADS_NAMED_MAX))

    def _has_upload(self, bucket: str, key: str, upload_id: str) -> bool:
        try:
            self.client.get_xml(f"/{bucket}/{key}", {"uploadId": upload_id, "max-parts": "1"})
        except SourceError as error:
            if error.is_temporary:
                raise
            return error.is_denial
        return True


def _read_owner(client: SourceClient, named_buckets: Sequence[str]) -> str | None:
    """Return the id of the key's account, or else of the owner of a file that it may list."""
    try:
        return _read_bucket_page(client, {}).findtext("Owner/ID")
    except SourceError as error:
        if error.code != "AccessDenied" or not named_buckets:
            raise
    for name in named_buckets:
        try:
            if owner := _list_first_file(client, name).findtext("Contents/Owner/ID"):
                return owner
        except SourceError as error:
            if error.is_temporary:
                raise
    return None


def _list_own_buckets(client: SourceClient) -> Iterator[tuple[str, int]]:
    query = dict[str, str]()
    for _ in range(BUCKET_PAGES_MAX):
        root = _read_bucket_page(client, query)
        for bucket in root.iterfind("Buckets/Bucket"):
            date = bucket.findtext("CreationDate")
            yield bucket.findtext("Name", ""), read_date_ms(date) if date else 0
        # `ContinuationToken` is the next token at AWS, and repeats the last one at R2.
        token = root.findtext("NextContinuationToken") or root.findtext("ContinuationToken")
        if not token or token in query.values():
            return
        query = {"continuation-token": token}
    raise ValueError("does not end")


def _read_bucket_page(client: SourceClient, query: Mapping[str, str]) -> Element:
    """AWS demands `max-buckets` if an account may have over 10,000. Other stores may refuse it."""
    try:
        root = client.get_xml("/", {**query, "max-buckets": str(BUCKET_PAGE_SIZE)})
    except SourceError as error:
        if error.status not in (400, 501):
            raise
        root = client.get_xml("/", query)
    if root.tag != "ListAllMyBucketsResult":
        raise SourceError(f"{client.url.origin} is not the S3 port of a store.", 200)
    return root


def _list_first_file(client: SourceClient, bucket: str) -> Element:
    return client.get_xml(f"/{bucket}", {"list-type": "2", "max-keys": "1", "fetch-owner": "true"})


def _may_exist(client: SourceClient, bucket: str) -> bool:
    """Return False if the source denies a bucket. Any other error recurs, and is explained then."""
    try:
        _list_first_file(client, bucket)
    except SourceError as error:
        if error.is_temporary:
            raise
        return error.status not in (400, 403, 404)
    return True


def _is_blank(document: bytes) -> bool:
    """Return True for an empty setting, and for the listing that some stores send instead."""
    try:
        root = parse_xml_tree(document)
    except ValueError:
        return not document.strip()
    # This element switches a destination on, although it is empty.
    has_content = root.find("EventBridgeConfiguration") is not None
    return root.tag == "ListBucketResult" or not (has_content or "".join(root.itertext()).strip())


def _read_admin(client: SourceClient, name: str, query: Mapping[str, str] | None = None) -> bytes:
    """Return an answer of MinIO's admin API, or nothing if that is closed to the key."""
    try:
        return client.get(ADMIN_PATH + name, query)
    except SourceError as error:
        if error.is_temporary:
            raise
        return b'{"size": 0}' if error.code == "XMinioAdminNoSuchQuotaConfiguration" else b""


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
    except BadZipFile, KeyError, ValueError:
        return None
    except SourceError as error:
        if "empty action" not in str(error):
            raise
        raise Failure(
            "MinIO cannot export its users while a policy has NotAction. It is the one for which "
            "`mc admin policy info ALIAS NAME` fails. Replace it with one that lists its actions, "
            "by `mc admin policy create ALIAS NAME FILE`, and run the command again.",
            ends_all=True,
        ) from None
