"""The commands for locks, bucket policies and the report of who has access."""

import json
import re

import pytest

from dynamo.text.timestamps import timestamp
from tests.support.processes import ROOT
from tests.support.s3_commands import CommandedS3Cluster

pytestmark = pytest.mark.long


def test_the_commands_of_the_guide_work(node, owner) -> None:
    node.s3("PUT", "/records", b"", owner)
    node.s3("PUT", "/records/contract.pdf", b"text", owner)
    guide = (ROOT / "docs/guides/object-lock.md").read_text()
    lines = re.findall(r"^dynamo (.*)", guide, re.MULTILINE)
    endings = [
        *["Object lock is on. Default retention: GOVERNANCE for 7 years."] * 2,
        *("no retention.", "UTC (10 years from now).", "no retention.", "legal hold on."),
        *("contract.pdf  no retention", "contract.pdf  no retention", "Already held: 1 version."),
    ]
    for line, ending in zip(lines, endings, strict=True):
        result = node.dynamo(line, key=owner)
        assert (result.stdout or result.stderr).strip().endswith(ending), result.output
    removed = node.succeed("bucket lock records --no-default --json")
    assert json.loads(removed.stdout) == {"locks": True, "default_retention": None}


@pytest.mark.parametrize(
    ("show", "option"), [("bucket lock {}", "--for"), ("retention {}/a", "--until")]
)
def test_compliance_mode_needs_consent_to_its_period(node, bucket, owner, show, option) -> None:
    show = show.format(bucket)
    for consent, status in ("", 2), ("--yes", 0):
        result = node.dynamo(f"{show} --mode compliance {option} 30d {consent}", key=owner)
        assert result.exit_code == status
        assert re.search("cannot be undone.*30 days", result.stderr)
        assert ("COMPLIANCE" in node.dynamo(show, key=owner).stdout) == bool(consent)


def test_a_printed_end_is_accepted_as_unchanged(node, bucket, owner) -> None:
    line = f"retention {bucket}/a --mode compliance --yes --until"
    output = node.dynamo(f"{line} 30d7s", key=owner).stdout
    end = re.search("until (.* UTC)", output)[1]
    assert node.dynamo(f"{line} '{end}'", key=owner).stdout == output


def test_an_upload_during_the_question_is_not_locked(node, bucket, owner, monkeypatch) -> None:
    def upload(method: str, *_: object) -> None:
        if method == "PUT":
            node.s3("PUT", f"/{bucket}/a", b"newer", owner)

    monkeypatch.setattr(node, "before_request", upload)
    line = f"retention {bucket}/a"
    assert node.dynamo(f"{line} --mode compliance --until 1d --yes", key=owner).exit_code == 0
    assert "no retention" in node.dynamo(line, key=owner).stdout


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("bucket lock b --mode governance", "both --mode and --for"),
        ("bucket lock b --mode governance --for 7", "has no unit"),
        ("bucket lock b --mode governance --for 6m", "minutes or months"),
        ("bucket lock b --mode governance --for 1y6m", "write 1y180d for"),
        ("bucket lock b --mode governance --for 84mo", "write 7y"),
        ("retention b/a --mode governance --until 7y6mo", "write 7y180d for"),
        ("retention b/a --mode governance --until 2040", "a date such as 2040-12-31"),
        ("bucket set b --keep-old 30", "write 30d"),
        ("bucket lock b --mode governance --for 101y", "out of range"),
        ("bucket lock b --mode governance --for 1d --no-default", "either"),
        ("retention b/a --until 1d", "both --mode and --until"),
        ("retention b/a --mode governance --until 6m", "minutes or months"),
        ("retention b/a --mode governance --until 2030", "has no unit"),
        ("retention b/a --mode governance --until yesterday", "not in the future"),
        ("retention b/a --mode governance --until 1d --remove", "either"),
        ("retention b/a --bypass-governance", "needs --mode"),
        ("legal-hold b on", "does not name a file"),
        ("legal-hold b on", "add -r"),
        ("legal-hold b/a on --dry-run", "need -r"),
        ("legal-hold -r b --dry-run", "needs a change"),
        ("legal-hold -r b on --unlocked", "only lists"),
        ("retention -r b/a --version null", "either"),
        ("bucket policy b -", "policy"),
    ],
)
def test_unclear_input_sends_nothing(node, line, cause) -> None:
    result = node.dynamo(line)
    assert (result.exit_code, node.requests) == (2, [])
    assert cause in result.stderr


def test_closing_a_bucket_warns_of_its_public_acl(node, owner) -> None:
    node.s3("PUT", "/shared", b"", owner, x_amz_acl="public-read")
    assert "stays public" in node.succeed("bucket set shared --public no").stderr


def test_a_policy_is_shown_and_decides_who_has_access(node, bucket, writer) -> None:
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    policy = {"Statement": [statement | {"Resource": f"arn:aws:s3:::{bucket}/*"}]}
    line = f"bucket policy {bucket}"
    assert node.dynamo(f"{line} -", json.dumps(policy), key=writer).exit_code == 4
    assert "Warning" in node.succeed(f"{line} -", json.dumps(policy)).stderr
    assert json.loads(node.succeed(line).stdout) == policy
    public = "Anonymous clients\n  May read."
    assert public in node.succeed(f"bucket access {bucket}").stdout
    node.succeed(f"{line} --remove")
    assert node.succeed(line).stdout == ""
    assert public not in node.succeed(f"bucket access {bucket}").stdout


def test_the_backup_guide_recovers_data_that_is_older_than_any_lock() -> None:
    node = CommandedS3Cluster(1, lifecycle={"day_seconds": 1})
    guide = (ROOT / "docs/guides/immutable-backups.md").read_text()
    make, prepare, _ = re.findall(r"^dynamo (bucket (?:make|set) .*)", guide, re.MULTILINE)
    node.succeed(make)
    key = node.succeed("key make k --read backups --write backups").stdout.strip()
    for name in "deleted", "overwritten":
        node.s3("PUT", f"/backups/{name}", b"data", key)
    node.cluster.pass_time(35)
    break_in = timestamp(node.cluster.nodes["n1"].coordinator.wall_ms())
    node.cluster.pass_time(2)
    node.s3("DELETE", "/backups/deleted", b"", key)
    for name in "overwritten", "forged":
        node.s3("PUT", f"/backups/{name}", b"garbage", key)
    node.cluster.pass_time(26)
    node.succeed(prepare)
    result = node.dynamo(f"restore backups/ --as-of {break_in} --delete-newer", key=key)
    assert result.exit_code == 0, result.output
    assert node.dynamo("cat backups/deleted backups/overwritten", key=key).stdout == "datadata"
    assert node.s3("GET", "/backups/forged", b"", key).status == 404
