"""The command `dynamo migrate`, between a fake MinIO and a simulated cluster."""

import json
from unittest.mock import patch

from click.testing import CliRunner

from dynamo.cli.migrate.engine import source
from dynamo.cli.root import root
from dynamo.text.timestamps import timestamp
from tests.features.backup.conftest import Operator
from tests.features.file_operations.store import Rest
from tests.features.migration.fake_minio import FakeMinio
from tests.support.keyed_store import SECRET

URL = "http://minio.test:9000"


class Migration:
    """`site` is a `KeyedSite`."""

    def __init__(self, site, minio=None):
        self.site = site
        self.minio = minio or FakeMinio()
        self.operator = Operator(site)
        site.admin("PUT /v1/keys/root/rights", {"right": "owner"})
        self.key = "root", SECRET

    def invoke(self, *words, status=0):
        self.operator.asked.clear()
        self.minio.requests.clear()
        env = dict(zip(("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"), self.key, strict=True))
        with patch.object(source, "ConnectionPools", lambda *_: self.minio):
            result = CliRunner(env=env).invoke(
                root, words, obj=self.operator, catch_exceptions=False
            )
        assert result.exit_code == status, result.output
        return result

    def run(self, words="", status=0):
        """Return what the command prints."""
        return self.invoke("migrate", URL, "--yes", *words.split(), status=status).output

    def report(self, words="", status=0):
        arguments = "migrate", URL, "--yes", "--json", *words.split()
        return json.loads(self.invoke(*arguments, status=status).stdout)

    def counts(self, words="", status=0):
        """Return the changes to the first bucket."""
        bucket = self.report(words, status)["buckets"][0]
        names = "copied", "updated", "removed", "checked_by_size", "changed_meanwhile"
        return {name: bucket[name] for name in names if bucket[name]}

    def bucket(self, name="box"):
        return Rest(self.site, name).s3

    def list_versions(self, name="box"):
        """Return (key, date, content or None) of each version here, in the order of a listing."""
        rows = []
        for entry in self.site.call(f"GET /{name}?versions").xml:
            if entry.tag in ("Version", "DeleteMarker"):
                key, version_id = entry.findtext("Key"), entry.findtext("VersionId")
                answer = self.site.call(f"GET /{name}/{key}?versionId={version_id}")
                body = answer.body if entry.tag == "Version" else None
                rows.append((key, entry.findtext("LastModified"), body))
        return rows

    def list_source_versions(self, name="box"):
        files = self.minio.buckets[name].files
        return [
            (key, timestamp(version.date_ms), version.parts and version.body)
            for key in sorted(files)
            for version in files[key]
        ]

    def assert_equal(self, name="box"):
        assert self.list_versions(name) == self.list_source_versions(name)
