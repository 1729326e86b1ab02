"""`dynamo retention -r` and `dynamo legal-hold -r`, and the locks in listings."""

import json

import pytest

from dynamo.cli.locks import folder_job
from tests.features.access.policies import allow, deny, document
from tests.features.object_lock.test_api import EARLY, FINAL, LATE

pytestmark = pytest.mark.long

UNTIL = f"--until {EARLY['until']}"


@pytest.fixture(autouse=True)
def one_thread(monkeypatch) -> None:
    """The in-memory cluster serves one request at a time."""
    monkeypatch.setattr(folder_job, "CONCURRENT_VERSIONS", 1)


@pytest.fixture
def run(node, bucket, owner):
    """Add files in and near the folder `d/`. The old versions there are of `1` and `gone`."""
    for key in "d/1", "d/1", "d/gone", "d/sub/2", "d2":
        node.s3("PUT", f"/{bucket}/{key}", b"text", owner)
    node.s3("DELETE", f"/{bucket}/d/gone", b"", owner)
    return lambda line, key=owner: node.dynamo(line.replace("@", bucket), key=key)


def read_keys(result) -> list[str]:
    entries = map(json.loads, result.stdout.splitlines())
    return [entry["key"] + ("" if entry["latest"] else " old") for entry in entries]


def make_key(node, bucket, *statements) -> str:
    key = node.make_key(f"limited-{bucket}")
    policy = document(allow("*", f"{bucket}*"), *statements)
    assert node.rest("PUT", f"/v1/keys/{key['id']}/policy", policy).status == 204
    return "{id}.{secret}".format(**key)


@pytest.mark.parametrize(
    ("command", "change"), [("legal-hold", "on"), ("retention", f"--mode compliance {UNTIL}")]
)
def test_a_folder_is_locked_only_with_consent(run, command, change) -> None:
    def list_unlocked() -> list[str]:
        return read_keys(run(f"{command} -r @ --unlocked --json"))

    everything = list_unlocked()
    line = f"{command} -r @/d {change}"
    assert read_keys(run(f"{line} --dry-run --json")) == ["d/1", "d/sub/2"]
    refused = run(f"{line} --versions")
    assert refused.exit_code == 2
    assert "4 versions in" in refused.stderr
    assert ("cannot be undone" in refused.stderr) == (command == "retention")
    assert list_unlocked() == everything

    locked = run(f"{line} --yes --json")
    assert (locked.exit_code, read_keys(locked)) == (0, ["d/1", "d/sub/2"])
    assert "leaves out 2 old versions" in locked.stderr
    assert list_unlocked() == ["a", "d/1 old", "d/gone old", "d2"]
    assert "Changed: 2 versions. Already" in run(f"{line} --versions --yes").stderr
    assert list_unlocked() == ["a", "d2"]
    assert run(line).exit_code == 0


def test_a_name_with_a_slash_is_a_file_without_the_option(node, bucket, owner, run) -> None:
    missing = run("legal-hold @/d/ on")
    assert (missing.exit_code, "add -r" in missing.stderr) == (3, True)
    node.s3("PUT", f"/{bucket}/d/", b"", owner)
    assert run("legal-hold @/d/ on").exit_code == 0
    assert run("legal-hold -r @/d/").stdout.count("legal hold on") == 1
    assert read_keys(run("legal-hold -r @/d/1 --versions --json")) == ["d/1", "d/1 old"]


def test_an_upload_after_the_listing_is_not_locked(node, bucket, owner, run, monkeypatch) -> None:
    def upload(method: str, *_: object) -> None:
        if method == "PUT":
            node.s3("PUT", f"/{bucket}/d/sub/2", b"newer", owner)

    monkeypatch.setattr(node, "before_request", upload)
    assert run(f"retention -r @/d/ --mode compliance {UNTIL} --yes").exit_code == 0
    assert "no retention" in run("retention @/d/sub/2").stdout


def test_a_longer_retention_stays_unless_it_is_bypassed(node, bucket, owner, run) -> None:
    for key, retention in ("d/1", LATE), ("d2", FINAL):
        node.rest("PUT", f"/v1/buckets/{bucket}/retention/{key}", {"retention": retention}, owner)
    line = f"retention -r @ --mode governance {UNTIL} --yes"
    assert "Changed: 2 versions. Already retained at least as long: 2" in run(line).stderr
    assert "2200-01-01" in run("retention @/d/1").stdout
    assert "shortens the retention of 1 version" in run(f"{line} --bypass-governance").stderr
    assert "2100-01-01" in run("retention @/d/1").stdout
    assert "4 versions could not be changed" in run("retention -r @ --remove --yes").stderr
    for option, summary in ("--dry-run", "Would change 3"), ("--yes", "Changed: 3"):
        removal = run(f"retention -r @ --remove --bypass-governance {option}")
        assert removal.exit_code == 4
        assert f"{bucket}/d2, version" in removal.stderr
        assert summary in removal.stderr


def test_a_refused_version_does_not_stop_the_others(node, bucket, run, monkeypatch) -> None:
    key = make_key(node, bucket, deny("PutObjectLegalHold", f"{bucket}/d/*"))
    with monkeypatch.context() as patch:
        patch.setattr(folder_job, "FAILURES_MAX", 1)
        stopped = run("legal-hold -r @ on --yes", key)
    assert (stopped.exit_code, "were skipped. Changed: 1" in stopped.stderr) == (4, True)
    partial = run("legal-hold -r @ on --yes", key)
    assert partial.exit_code == 4
    assert "2 versions could not be changed. Changed: 1 version." in partial.stderr
    assert "hold on" in run("legal-hold @/d2").stdout


def test_a_lock_that_a_key_may_not_read_is_neither_shown_nor_denied(node, bucket, run) -> None:
    key = make_key(node, bucket, deny("GetObjectLegalHold GetObjectRetention", f"{bucket}/d2"))
    assert run("legal-hold -r @ on --yes", key).exit_code == 0
    assert run(f"retention -r @ --mode governance {UNTIL} --yes", key).exit_code == 0
    listing = run("legal-hold -r @ --unlocked --json", key)
    assert (listing.exit_code, read_keys(listing)) == (4, ["d/1 old", "d/gone old"])
    assert "1 version could not be read" in listing.stderr

    def read_locks(route: str, field: str) -> list:
        page = json.loads(node.rest("GET", f"/v1/buckets/{bucket}/{route}", None, key).body)
        return [entry.get("locks") for entry in page[field]]

    both = {"retention": EARLY, "legal_hold": True}
    assert read_locks("objects", "objects") == [both, both, both, None]
    assert read_locks("versions/d/1", "versions") == [
        both,
        {"retention": None, "legal_hold": False},
    ]
    assert read_locks("versions/d2", "versions") == [{}]


def test_a_path_without_lockable_versions_is_an_error(node, owner, run) -> None:
    assert run("retention -r @/missing --unlocked").exit_code == 3
    node.s3("PUT", "/plain", b"", owner)
    node.s3("PUT", "/plain/a", b"", owner)
    for line in "retention -r plain --unlocked", "legal-hold -r plain on --dry-run":
        refusal = run(line)
        assert (refusal.exit_code, refusal.stdout) == (1, "")
        assert "does not have object lock" in refusal.stderr
