"""Moves, and what the owner of a bucket and an observer see of the log."""

import json
from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from dynamo.api.audit import AuditEntry
from dynamo.features.audit.rules import AuditQuery, files_of
from dynamo.features.audit.visibility import show_to_observer
from dynamo.text.setting_changes import SettingChange
from tests.support.s3 import request_of
from tests.support.s3_commands import CommandedS3Cluster


class Teams(CommandedS3Cluster):
    """The keys `ann` and `bob` own `docs` and `docs2`. `root` may use all buckets."""

    def __init__(self, size: int = 1, **settings: Any) -> None:
        super().__init__(size, **settings)
        self.ann, self.bob, self.root = (
            "{id}.{secret}".format(**self.make_key(name)) for name in ("ann", "bob", "root")
        )
        for right in ("read", "write"):
            self.rest("PUT", f"/v1/keys/{self.root.partition('.')[0]}/rights", {"right": right})
        assert self.s3("PUT", "/docs", token=self.ann).status == 200
        assert self.s3("PUT", "/docs2", token=self.bob).status == 200

    def move(self, source: str, target: str) -> None:
        self.s3("PUT", f"/{source}", b"x", token=self.root)
        self.succeed(f"mv {source} '{target}'", key=self.root)

    def told(self, arguments: str, key: str = "") -> list[str]:
        """Return the action and the target of each printed entry, the oldest first."""
        lines = self.succeed(f"audit {arguments}", key=key).stdout.splitlines()[:0:-1]
        return [" ".join(line.split()[4:-2]) for line in lines]


def test_a_move_is_shown_and_found_by_both_names() -> None:
    teams = Teams(3)
    teams.move("docs/q1/report.csv", "docs/archive/final é.csv")
    for path in ("docs/q1/report.csv", "docs/q1/", "'docs/archive/final é.csv'", "docs/archive/"):
        assert teams.told(path) == ["move docs/q1/report.csv to docs/archive/final é.csv"]
    assert teams.told("docs/archive/final") == teams.told("docs2/archive/") == []
    teams.succeed("mv -r docs/archive docs2/", key=teams.root)
    assert teams.told("docs2 --deletes") == [
        "move docs/archive/final é.csv to docs2/archive/final é.csv"
    ]


@pytest.mark.parametrize("members_filter", [True, False])
def test_an_owner_sees_only_its_bucket(members_filter: bool) -> None:
    teams = Teams()
    teams.move("docs/a", "docs/b")
    teams.move("docs/c", "docs2/secret")
    teams.move("docs2/private", "docs/d")
    teams.move("docs2/e", "docs2/f")
    with patch.object(AuditQuery, "_matches_file", return_value=True) as matches:
        if members_filter:
            matches.side_effect = lambda entry: any(f.startswith("docs/") for f in files_of(entry))
        assert teams.told("docs", teams.ann) == [
            "CreateBucket docs/",
            "move docs/a to docs/b",
            "move docs/c to (hidden)",
            "move (hidden) to docs/d",
        ]
        assert "docs2" not in teams.succeed("audit docs --json", key=teams.ann).stdout
    assert teams.read("/v1/audit?only=refusals")["entries"] == []
    teams.succeed("key allow ann --owner docs2")
    assert teams.told("docs/c", teams.ann) == ["move docs/c to docs2/secret"]


def test_nobody_else_reads_the_entries_of_a_bucket() -> None:
    teams = Teams()
    for key, line in ((teams.ann, "docs2"), (teams.ann, "--key bob"), (teams.root, "docs")):
        result = teams.dynamo(f"audit {line}", key=key)
        assert (result.exit_code, "owner" in result.stderr) == (4, True)
    for path, status in (
        ("/v1/audit?file=docs/", 403),
        ("/v1/buckets/docs/audit?file=docs2/", 400),
        ("/v1/buckets/docs/audit?file=", 400),
        ("/v1/buckets/none/audit", 404),
    ):
        assert teams.rest("GET", path, token=teams.ann).status == status


def test_an_owner_sees_nothing_of_an_earlier_bucket_of_the_same_name() -> None:
    teams = Teams(log={"audit_scope": "all"})
    teams.move("docs/a", "docs/b")
    upload = teams.connect()
    data = request_of("PUT", "/docs/slow", b"x" * 100_000, {"Authorization": f"Bearer {teams.ann}"})
    upload.send(data[:-1])
    teams.cluster.pass_time(1)
    teams.succeed("bucket rm docs --yes")
    assert teams.s3("PUT", "/docs", token=teams.bob).status == 200
    upload.send(data[-1:])
    teams.cluster.pass_time(1)
    assert teams.rest("POST", "/v1/deleted-buckets/docs/purge", {}).status == 204
    assert len(teams.told("docs/slow")) > 1
    assert teams.told("docs", teams.bob) == ["CreateBucket docs/"]
    assert teams.dynamo("audit docs", key=teams.ann).exit_code == 4


def test_the_access_log_has_the_bytes_of_each_request_once() -> None:
    teams = Teams(log={"audit_scope": "all"})
    teams.s3("PUT", "/docs/f", b"12345", token=teams.ann)
    teams.s3("GET", "/docs/f", token=teams.ann)
    body = {"bucket": "docs", "key": "f"}
    answer = teams.rest("POST", "/v1/buckets/docs/move/g", body, token=teams.ann)
    entries = teams.read("/v1/audit?file=docs/")["entries"][3::-1]
    assert [(e.get("received_bytes"), e.get("sent_bytes")) for e in entries] == [
        (5, 0),
        (0, 5),
        (len(json.dumps(body)), len(answer.body)),
        (None, None),
    ]
    assert all(0 <= entry["seconds"] < 1 for entry in entries)
    assert entries[0]["seconds"] > 0


def test_an_observer_sees_no_condition_of_a_policy() -> None:
    statement = {"Effect": "Allow", "Condition": {"StringEquals": {"aws:Referer": "password"}}}
    entry = AuditEntry(
        key="admin", address="", action="", target="", outcome="done", status=200, kind="change"
    )
    change = SettingChange("policy", json.dumps(statement), {"Statement": [statement]})
    assert show_to_observer(replace(entry, changes=(change,), warnings=("password",))) == replace(
        entry,
        changes=(
            SettingChange(
                "policy", "(hidden)", {"Statement": [{**statement, "Condition": "(hidden)"}]}
            ),
        ),
    )
