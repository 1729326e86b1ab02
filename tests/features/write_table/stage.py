"""A cluster, and a bucket in which each way to write has its own files."""

from itertools import count
from random import Random

from tests.features.file_operations.store import Rest, Store, decode
from tests.features.write_table.ways import CREATE, REPLACE, WAYS, File
from tests.support.cluster import API_PORT, S3_PORT
from tests.support.keyed_store import APP, ROOT, SECRET, request
from tests.support.s3 import ADMIN, WITH_KEYS
from tests.support.sites import Site

EARLIER = b"the earlier write of another key"
SLOPPY_KINDS = ("siblings", "sloppy versioned")
"""The kinds of bucket that refuse conditional writes."""


class KeyedSite(Site):
    """The key `root` writes the files of the table, and the key `app` is the second actor."""

    def __init__(self, first=None, size=1, number=2, **settings):
        super().__init__(first, number if first else 1, size, **WITH_KEYS, **settings)
        self.numbers = count()
        for key in ("root", "app"):
            self.make_key(key, id=key, secret=SECRET)
        self.admin("PUT /v1/keys/app/rights", {"right": "write"})

    add_bucket = Store.add_bucket

    def call(self, line, body=b"", token=ROOT, **headers):
        port = API_PORT if " /v1/" in line or line.endswith("/file/") else S3_PORT
        return self.send(request(token, line, body, **headers), port=port)

    def admin(self, line, body=b""):
        return require_success(self.call(line, body, ADMIN))

    def deliveries(self):
        return decode(self.admin("GET /v1/deliveries"))["deliveries"]

    def add_mirror(self, bucket, target, deletes=True):
        """Return the path of a new mirror."""
        self.admin("PUT /v1/remotes/far", {"url": target.url, "key_id": "root", "secret": SECRET})
        path = f"/v1/buckets/{bucket}/mirrors"
        mirror = decode(self.admin(f"POST {path}", {"remote": "far", "deletes": deletes}))
        return f"{path}/{mirror['id']}"


def require_success(answer):
    assert answer.status < 300, answer
    return answer


class Rows:
    """All rows take each step together, so that a column waits only once for background work."""

    def __init__(self, site, kind, size=16, prepare_bucket=lambda site, name: None):
        self.bucket = site.add_bucket(kind)
        prepare_bucket(site, self.bucket.name)
        self.other_client = Rest(site, self.bucket.name, APP)
        self.has_versions = kind in ("versioned", "sloppy versioned", "locked")
        self.is_sloppy = kind in SLOPPY_KINDS
        self.files = []
        for name, way in WAYS.items():
            if way.needs_versions and not self.has_versions:
                continue
            if way.is_conditional and not way.removes_source and self.is_sloppy:
                continue
            for effect in way.effects:
                key = f"{name}-{effect}"
                content = Random(key).randbytes(size // 2).hex().encode()
                self.files.append(File(self.bucket, key, content, way, effect))
        self._last_requests = [file.way.prepare(file) for file in self.files]
        for file in self.files:
            if file.effect == REPLACE:
                require_success(self.other_client.put(file.key, b"replaced"))

    def write_earlier(self):
        """Let the second actor write each file, and return the responses."""
        return [require_success(self.other_client.put(file.key, EARLIER)) for file in self.files]

    def erase(self, answers):
        """Undo `write_earlier`. Without versions, a file that is to be replaced has to stay."""
        client = self.other_client
        for file, answer in zip(self.files, answers, strict=True):
            if self.has_versions:
                require_success(client.delete_version(file.key, client.version_id(answer)))
            elif file.effect == CREATE:
                require_success(client.delete(file.key))

    def write(self):
        """Send the last request of each row, and return the responses."""
        return list(map(require_success, self.try_writes()))

    def try_writes(self):
        return [send() for send in self._last_requests]

    def list_keys(self):
        return {file.key for file in self.files}

    def list_conditional_keys(self):
        return {file.key for file in self.files if file.way.is_conditional and not self.is_sloppy}

    def list_removed_sources(self):
        return {file.source for file in self.files if file.way.removes_source}

    def find_wrong_files(self, site):
        """Return the keys for which a site does not serve what was written."""
        bucket = Rest(site, self.bucket.name)
        return {file.key for file in self.files if bucket.get(file.key).body != file.content}
