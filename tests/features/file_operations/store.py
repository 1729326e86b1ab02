"""A cluster with small limits, and the same operations on files through `/v1` and through S3."""

import json
from itertools import count

from tests.support.cluster import API_PORT, S3_PORT
from tests.support.keyed_store import APP, ROOT, SECRET, request, xml
from tests.support.s3 import WITH_KEYS, S3Cluster

REQUEST_BYTES = 200_000
PART_BYTES = 4
KINDS = ("siblings", "latest", "versioned", "sloppy versioned", "suspended")
SLOPPY_KINDS = ("sloppy", "sloppy versioned", "sloppy suspended")
UNTIL = "2100-01-01T00:00:00Z"


def decode(answer, status=200):
    assert answer.status == status, answer
    return json.loads(answer.body)


def problem(answer):
    return answer.status, json.loads(answer.body).get("code")


class Store(S3Cluster):
    def __init__(self, size=3):
        super().__init__(size, **WITH_KEYS)
        self.make_key("root", id="root", secret=SECRET)
        self.make_key("app", id="app", secret=SECRET, create_buckets=False)
        self.numbers = count()
        self.size = size
        for node in self.cluster.nodes.values():
            node.coordinator.bodies.max_bytes = REQUEST_BYTES

    def call(self, line, body=b"", token=ROOT, **headers):
        """Send each request to the next node."""
        port = API_PORT if " /v1/" in line else S3_PORT
        node = f"n{next(self.numbers) % self.size + 1}"
        return self.send(request(token, line, body, **headers), at=node, port=port)

    def add_bucket(self, kind="latest", **settings):
        name = f"box{next(self.numbers)}"
        if kind in ("siblings", *SLOPPY_KINDS):
            conflicts = "siblings" if kind == "siblings" else "latest"
            self.call(f"PUT /v1/buckets/{name}", {"conflicts": conflicts})
        else:
            is_locked = str(kind == "locked").lower()
            self.call(f"PUT /{name}", x_amz_bucket_object_lock_enabled=is_locked)
        bucket = Rest(self, name)
        if kind not in ("siblings", "latest", "sloppy", "locked"):
            bucket.set_versioning("Suspended" if "suspended" in kind else "Enabled")
        if settings:
            decode(bucket.call("PUT settings", settings))
        return bucket

    def share_bucket(self):
        """Return a new bucket as its owner sees it, and as a guest whom its ACL lets write."""
        name = f"box{next(self.numbers)}"
        headers = {"x_amz_object_ownership": "ObjectWriter", "x_amz_acl": "public-read-write"}
        assert self.call(f"PUT /{name}", **headers).status == 200
        return Rest(self, name), Rest(self, name, APP)


class Api:
    def __init__(self, store, name, token=ROOT):
        self.store = store
        self.name = name
        self.token = token

    def call(self, line, body=b"", **headers):
        line = line.replace(" ", f" {self.root}/{self.name}/", 1)
        return self.store.call(line, body, self.token, **headers)

    def set_versioning(self, status):
        document = xml("VersioningConfiguration/Status", status)
        assert self.store.call(f"PUT /{self.name}?versioning", document).status == 200
        self.store.cluster.pass_time(0.1)

    def send_parts(self, key, *parts, **headers):
        """Return the id of a new upload, and the ETags of its parts."""
        upload = self.upload_id(self.begin(key, **headers))
        answers = [self.put_part(key, upload, *part) for part in enumerate(parts, 1)]
        return upload, list(map(self.part_etag, answers))

    def upload(self, key, *parts, **headers):
        return self.complete(key, *self.send_parts(key, *parts, **headers))


class Rest(Api):
    root = "/v1/buckets"

    @property
    def s3(self):
        return S3(self.store, self.name, self.token)

    def put(self, key, body, **headers):
        return self.call(f"PUT objects/{key}", body, **headers)

    def stream(self, key, body):
        return self.call(f"PUT uploads/{key}", body)

    def get(self, key, version=""):
        return self.call(f"GET objects/{key}" + (version and f"?version={version}"))

    def delete(self, key):
        return self.call(f"DELETE objects/{key}")

    def version_id(self, answer):
        return answer.headers.get("x-dynamo-version") or decode(answer)["id"]

    def begin(self, key, **headers):
        return self.call(f"POST uploads/{key}", **headers)

    def upload_id(self, answer):
        return decode(answer, 201)["upload"]

    def put_part(self, key, upload, number, body):
        return self.call(f"PUT parts/{key}?upload={upload}&part={number}", body)

    def part_etag(self, answer):
        return decode(answer)["etag"]

    def list_parts(self, key, upload):
        return self.call(f"GET parts/{key}?upload={upload}")

    def complete(self, key, upload, etags, **headers):
        parts = [{"number": number, "etag": etag} for number, etag in enumerate(etags, 1)]
        return self.call(f"POST parts/{key}?upload={upload}", {"parts": parts}, **headers)

    def abort(self, key, upload, **headers):
        return self.call(f"DELETE parts/{key}?upload={upload}", **headers)

    def list_uploads(self):
        return self.call("GET uploads")

    def upload_ids(self):
        return {upload["upload"] for upload in decode(self.list_uploads())["uploads"]}

    def copy(self, source, key, version="", **fields):
        body = {"bucket": self.name, "key": source, "version": version or None, **fields}
        return self.call(f"POST copy/{key}", body)

    def move(self, source, key, **headers):
        return self.call(f"POST move/{key}", {"bucket": self.name, "key": source}, **headers)

    def delete_version(self, key, version, bypass="false"):
        return self.call(f"DELETE versions/{key}?version={version}&bypass_governance={bypass}")

    def list_versions(self):
        return self.call("GET versions")

    def versions(self):
        versions = decode(self.list_versions())["versions"]
        return [(version["key"], version["id"], version["deleted"]) for version in versions]

    def set_tag(self, key, value):
        return self.call(f"PUT tags/{key}", {"tags": {"t": value}})

    def tag(self, key):
        return decode(self.call(f"GET tags/{key}"))["tags"].get("t")

    def hold(self, key, version, is_on):
        return self.call(f"PUT legal-hold/{key}?version={version}", {"legal_hold": is_on})

    def retain(self, key, version):
        retention = {"mode": "GOVERNANCE", "until": UNTIL}
        return self.call(f"PUT retention/{key}?version={version}", {"retention": retention})

    def locks(self, key, version):
        hold = decode(self.call(f"GET legal-hold/{key}?version={version}"))
        retention = decode(self.call(f"GET retention/{key}?version={version}"))
        return hold["legal_hold"], retention["retention"] is not None


class S3(Api):
    root = ""

    def put(self, key, body, **headers):
        return self.call(f"PUT {key}", body, **headers)

    stream = put

    def get(self, key, version=""):
        return self.call(f"GET {key}" + (version and f"?versionId={version}"))

    def delete(self, key):
        return self.call(f"DELETE {key}")

    def version_id(self, answer):
        return answer.headers["x-amz-version-id"]

    def begin(self, key, **headers):
        return self.call(f"POST {key}?uploads", **headers)

    def upload_id(self, answer):
        return answer.text("UploadId")

    def put_part(self, key, upload, number, body):
        return self.call(f"PUT {key}?uploadId={upload}&partNumber={number}", body)

    def part_etag(self, answer):
        return answer.headers["etag"]

    def list_parts(self, key, upload):
        return self.call(f"GET {key}?uploadId={upload}")

    def complete(self, key, upload, etags, **headers):
        parts = "".join(
            f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
            for number, etag in enumerate(etags, 1)
        )
        document = xml("CompleteMultipartUpload", parts)
        return self.call(f"POST {key}?uploadId={upload}", document, **headers)

    def abort(self, key, upload):
        return self.call(f"DELETE {key}?uploadId={upload}")

    def list_uploads(self):
        return self.call("GET ?uploads")

    def upload_ids(self):
        return set(self.list_uploads().texts("Upload/UploadId"))

    def copy(self, source, key, version=""):
        name = f"{self.name}/{source}" + (version and f"?versionId={version}")
        return self.call(f"PUT {key}", x_amz_copy_source=name)

    def move(self, source, key):
        copy = self.copy(source, key)
        if copy.status == 200 and (deletion := self.delete(source)).status != 204:
            return deletion
        return copy

    def delete_version(self, key, version, bypass="false"):
        return self.call(
            f"DELETE {key}?versionId={version}", x_amz_bypass_governance_retention=bypass
        )

    def list_versions(self):
        return self.call("GET ?versions")

    def versions(self):
        return [
            (entry.findtext("Key"), entry.findtext("VersionId"), entry.tag == "DeleteMarker")
            for entry in self.list_versions().xml
            if entry.tag in ("Version", "DeleteMarker")
        ]

    def set_tag(self, key, value):
        document = xml("Tagging/TagSet/Tag", f"<Key>t</Key><Value>{value}</Value>")
        return self.call(f"PUT {key}?tagging", document)

    def tag(self, key):
        return self.call(f"GET {key}?tagging").text("TagSet/Tag/Value")

    def hold(self, key, version, is_on):
        document = xml("LegalHold/Status", "ON" if is_on else "OFF")
        return self.call(f"PUT {key}?legal-hold&versionId={version}", document)

    def retain(self, key, version):
        fields = f"<Mode>GOVERNANCE</Mode><RetainUntilDate>{UNTIL}</RetainUntilDate>"
        return self.call(f"PUT {key}?retention&versionId={version}", xml("Retention", fields))

    def locks(self, key, version):
        headers = self.get(key, version).headers
        is_held = headers.get("x-amz-object-lock-legal-hold") == "ON"
        return is_held, "x-amz-object-lock-mode" in headers
