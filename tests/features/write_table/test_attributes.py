"""A file from each way to write keeps all its attributes in a mirror, a backup and a restore."""

from base64 import b64encode
from hashlib import md5

import pytest

from tests.features.backup.conftest import Operator
from tests.features.file_operations.store import Rest
from tests.features.write_table.stage import KeyedSite, Rows, require_success
from tests.support.keyed_store import ROOT
from tests.support.receiver import URL, Receiver, notification, rule
from tests.support.sites import settle

HTTP_HEADERS = {
    "cache_control": "max-age=60, private",
    "content_disposition": 'attachment; filename="a b.txt"',
    "content_encoding": "identity",
    "content_language": "de-CH",
    "expires": "Fri, 01 Jan 2100 00:00:00 GMT",
}
REST_HEADERS = {**HTTP_HEADERS, "x_dynamo_meta_note": "a=b; c/d"}
S3_HEADERS = {
    **HTTP_HEADERS,
    "content_type": "text/plain; charset=utf-8",
    "x_amz_meta_note": "a=b; c/d",
    "x_amz_acl": "private",
    "x_amz_tagging": "path=a%2Fb",
    "x_amz_storage_class": "REDUCED_REDUNDANCY",
    "x_amz_website_redirect_location": "/new.html?from=old",
}
CUSTOMER_KEY = {
    "x_amz_server_side_encryption_customer_algorithm": "AES256",
    "x_amz_server_side_encryption_customer_key": b64encode(bytes(32)).decode(),
    "x_amz_server_side_encryption_customer_key_md5": b64encode(md5(bytes(32)).digest()).decode(),
}
OF_THE_REQUEST = ("date", "x-amz-request-id", "x-amz-id-2")


class DecoratingSite(KeyedSite):
    """Adds every attribute that a request can give to the file that it begins."""

    s3_headers = S3_HEADERS

    def call(self, line, body=b"", token=ROOT, **headers):
        method, target = line.split()
        path, _, query = target.partition("?")
        parts = path.split("/")
        if parts[1] == "v1":
            is_upload = parts[4:5] in (["objects"], ["uploads"]) and method in ("PUT", "POST")
            headers = REST_HEADERS | headers if is_upload else headers
        elif len(parts) > 2 and (method, query) in (("PUT", ""), ("POST", "uploads")):
            headers = self.s3_headers | headers
        return super().call(line, body, token, **headers)


def add_policy_and_webhook(site, name):
    """Both make the store record more about each write."""
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    statement["Resource"] = f"arn:aws:s3:::{name}/public/*"
    policy = {"Version": "2012-10-17", "Statement": [statement]}
    require_success(site.call(f"PUT /{name}?policy", policy))
    require_success(site.call(f"PUT /{name}?notification", notification(rule())))


def write_special_files(bucket):
    """Write the files whose attributes only some ways can give."""
    s3 = bucket.s3
    require_success(s3.put("touched", b"x"))
    copy = {"x_amz_copy_source": f"{s3.name}/touched", "x_amz_metadata_directive": "REPLACE"}
    require_success(s3.call("PUT touched", x_amz_checksum_algorithm="SHA256", **copy))
    site = bucket.store
    site.s3_headers = S3_HEADERS | CUSTOMER_KEY
    require_success(s3.put("customer", b"x"))


def read_everything(site, name):
    """Return all that S3 shows of each version."""
    s3 = Rest(site, name).s3
    versions = {}
    for key, version_id, is_marker in s3.versions():
        if not is_marker:
            path = f"GET {key}?versionId={version_id}"
            secret = CUSTOMER_KEY if key == "customer" else {}
            answer = require_success(s3.call(path, x_amz_checksum_mode="ENABLED", **secret))
            headers = {n: v for n, v in answer.headers.items() if n not in OF_THE_REQUEST}
            versions[key, version_id] = headers, answer.body, s3.call(f"{path}&tagging").body
    return versions


@pytest.mark.parametrize(
    ("kind", "encryption"),
    [("latest", {}), ("locked", {"x_amz_server_side_encryption": "AES256"})],
    ids=["plain", "locked and encrypted"],
)
def test_a_mirror_a_backup_and_a_restore_carry_each_attribute(backup_folder, kind, encryption):
    site = DecoratingSite(events={"webhooks": {"hook": {"url": URL}}})
    site.s3_headers = S3_HEADERS | encryption
    Receiver(site.cluster.network)
    rows = Rows(site, kind, prepare_bucket=add_policy_and_webhook)
    name = rows.bucket.name
    rows.write()
    write_special_files(rows.bucket)
    s3 = rows.bucket.s3
    for key, version_id, is_marker in s3.versions():
        if kind == "locked" and not is_marker:
            require_success(s3.hold(key, version_id, True))
            require_success(s3.retain(key, version_id))
    for key in sorted(rows.list_keys()):
        require_success(rows.bucket.set_tag(key, "a/b = c"))
    written = read_everything(site, name)
    names = {name for headers, _, _ in written.values() for name in headers}
    assert names >= {"x-amz-website-redirect-location", "x-amz-checksum-sha256", "x-amz-meta-note"}

    target = KeyedSite(site)
    site.add_mirror(name, target)
    settle(site, seconds=20)
    assert read_everything(target, name) == written

    Operator(target).run(f"make {backup_folder}")
    restored = KeyedSite(site, number=3)
    Operator(restored).run(f"restore {backup_folder} {name} --yes")
    assert read_everything(restored, name) == written
