"""Find what a migration from MinIO has left out. docs/MINIO.md has the whole procedure.

MinIO's listings omit some objects, so the keys are also taken from its drives. The script needs
boto3, and reads the endpoints and credentials from the rclone remotes `old` and `new`. It prints
each difference, and exits with status 1 if any remains.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import boto3
from botocore.exceptions import BotoCoreError, ClientError

THREADS, BATCH = 8, 1000
HEADERS = (
    *("ContentType", "ContentEncoding", "ContentDisposition", "ContentLanguage", "CacheControl"),
    *("Expires", "StorageClass"),
)
SETTINGS = {
    "bucket_versioning": "Status",
    "object_lock_configuration": "ObjectLockConfiguration",
    "bucket_encryption": "ServerSideEncryptionConfiguration",
    "bucket_lifecycle_configuration": "Rules",
    "bucket_policy": "Policy",
    "bucket_tagging": "TagSet",
    "bucket_notification_configuration": "QueueConfigurations",
    "bucket_replication": "ReplicationConfiguration",
}
"""The settings of a bucket, each with the response field that shows that it is in use."""


def connect(remote: dict[str, str]) -> Any:
    return boto3.client(
        "s3",
        remote.get("region") or "us-east-1",
        endpoint_url=remote["endpoint"],
        aws_access_key_id=remote["access_key_id"],
        aws_secret_access_key=remote["secret_access_key"],
    )


def read_drive_keys(listing: Path) -> dict[str, set[str]]:
    """Return the keys of each bucket in the output of `find . -name xl.meta -print0`."""
    keys = defaultdict(set)
    for path in listing.read_bytes().decode().split("\0"):
        bucket, _, key = path.removeprefix("./").removesuffix("/xl.meta").partition("/")
        if key and not bucket.startswith("."):
            keys[bucket].add(key[:-9] + "/" if key.endswith("__XLDIR__") else key)
    return keys


def get(store: Any, what: str, **arguments: str) -> Any:
    """Return the response to a GET, or {} for status 404."""
    try:
        return getattr(store, f"get_{what}")(**arguments)
    except ClientError as error:
        if error.response["ResponseMetadata"]["HTTPStatusCode"] != 404:
            raise
        return {}


def describe(store: Any, bucket: str, key: str) -> dict[str, Any]:
    """Return the digest of an object and the upload arguments that reproduce it, or {}."""
    found = get(store, "object", Bucket=bucket, Key=key)
    if not found:
        return {}
    digest = hashlib.sha256()
    for chunk in found["Body"].iter_chunks(1 << 20):
        digest.update(chunk)
    facts = {name: found[name] for name in HEADERS if found.get(name) not in (None, "STANDARD")}
    facts["Content"] = digest.digest()
    facts["Metadata"] = {name.lower(): value for name, value in found["Metadata"].items()}
    if tags := store.get_object_tagging(Bucket=bucket, Key=key)["TagSet"]:
        facts["Tagging"] = urlencode(sorted((tag["Key"], tag["Value"]) for tag in tags))
    if "ServerSideEncryption" in found:
        facts["ServerSideEncryption"] = "AES256"
    if (until := found.get("ObjectLockRetainUntilDate")) and until > datetime.now(UTC):
        facts |= {"ObjectLockMode": found["ObjectLockMode"], "ObjectLockRetainUntilDate": until}
    if found.get("ObjectLockLegalHoldStatus") == "ON":
        facts["ObjectLockLegalHoldStatus"] = "ON"
    return facts


@dataclass
class Migration:
    old: Any
    new: Any
    copies: bool
    ignores_old_versions: bool

    def check_bucket(self, bucket: str, on_drives: set[str]) -> Iterator[str]:
        """Yield the differences of a bucket."""
        if not get(self.new, "bucket_location", Bucket=bucket):
            yield "the bucket is missing"
            return
        for setting, field in SETTINGS.items():
            old, new = (get(s, setting, Bucket=bucket).get(field) for s in (self.old, self.new))
            if old and not new:
                yield f"{setting} is not set"
        listed, old_versions = set(), 0
        for page in self.old.get_paginator("list_object_versions").paginate(Bucket=bucket):
            for version in page.get("Versions", ()):
                listed.add(version["Key"])
                old_versions += not version["IsLatest"]
        if old_versions and not self.ignores_old_versions:
            yield f"old versions not copied: {old_versions}; accept that with --ignore-old-versions"
        if unseen := listed - on_drives:
            yield f"the drive listing lacks {min(unseen)!r}; run find again, on every drive"
        keys = sorted(listed | on_drives)
        with ThreadPoolExecutor(THREADS) as pool:
            for at in range(0, len(keys), BATCH):
                results = pool.map(partial(self.check_object, bucket), keys[at : at + BATCH])
                yield from filter(None, results)

    def check_object(self, bucket: str, key: str) -> str:
        """Return how an object differs, or "". With `copies`, try to copy it first."""
        try:
            wanted = describe(self.old, bucket, key)
            difference = compare(wanted, describe(self.new, bucket, key))
            if difference and wanted and self.copies:
                arguments = {name: value for name, value in wanted.items() if name != "Content"}
                body = self.old.get_object(Bucket=bucket, Key=key)["Body"]
                self.new.upload_fileobj(body, bucket, key, arguments)
                print(f"{bucket}: copied {key!r} ({difference})")
                difference = compare(wanted, describe(self.new, bucket, key))
        except (BotoCoreError, ClientError) as error:
            difference = f"failed: {error}"
        return difference and f"{key!r} {difference}"


def compare(wanted: dict[str, Any], found: dict[str, Any]) -> str:
    if not (wanted and found):
        return "is missing" if wanted else "is deleted in MinIO" if found else ""
    # rclone adds metadata of its own, such as mtime.
    found = found | {"Metadata": {name: found["Metadata"].get(name) for name in wanted["Metadata"]}}
    names = ", ".join(name for name in wanted if wanted[name] != found.get(name))
    return names and f"differs in {names}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("listing", type=Path, help="the output of find on MinIO's drives")
    parser.add_argument("--copy", action="store_true", help="copy missing and differing objects")
    parser.add_argument("--ignore-old-versions", action="store_true")
    options = parser.parse_args()
    remotes = json.loads(subprocess.check_output(["rclone", "config", "dump"]))
    try:
        old, new = connect(remotes["old"]), connect(remotes["new"])
    except KeyError as missing:
        parser.error(f"the rclone remotes old and new need an endpoint and a key: no {missing}")
    migration = Migration(old, new, options.copy, options.ignore_old_versions)
    on_drives, count = read_drive_keys(options.listing), 0
    for bucket in sorted({each["Name"] for each in old.list_buckets()["Buckets"]} | {*on_drives}):
        for difference in migration.check_bucket(bucket, on_drives[bucket]):
            print(f"{bucket}: {difference}")
            count += 1
    print(f"Remaining differences: {count}")
    return 1 if count else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (BotoCoreError, ClientError, OSError) as failure:
        sys.exit(f"The comparison is incomplete: {failure}")
