"""Runs an operator's script with the `dynamo` command of one build, without a terminal."""

import json
import shlex
from typing import Any
from urllib.parse import parse_qsl

from tests.live.differential.node import ADMIN_TOKEN, ROOT_KEY, ClientRequest, Node, RunCommand
from tests.live.differential.operations import OPERATIONS, s3_request
from tests.live.differential.outcomes import Outcome, describe, flatten
from tests.live.differential.requests import address
from tests.support.issuer import key_set

_SCRIPT = """
bucket make docs --conflicts latest --quorum strict --json | /v1/buckets/docs
bucket set docs --versioning on --keep-old 30d --json      | /docs?lifecycle /docs?versioning
bucket set docs --keep-old 1440m                           | /docs?lifecycle
bucket set docs --max 1GiB --public read                   | /v1/buckets/docs
bucket show docs --json
bucket ls --json
cp ./tree/a.txt docs/ --json                               | /docs/a.txt anonymous:/docs/a.txt
cp -r ./tree docs/ --json                                  | /docs
cp docs/a.txt docs/b.txt                                   | /docs/b.txt
cp docs/a.txt -                                            | stdout
cp -r docs/tree ./fetched                                  | ./fetched
cp docs/a.txt docs/b.txt --json
ls -r docs --json
du docs --versions --json
versions docs/a.txt --json
where docs/a.txt --json
link docs/a.txt --for 90m --json
rm -r docs/tree --dry-run --json
rm docs/b.txt --json                                       | /docs?versions
rm -r -y docs/tree                                         | /docs
key make app --id app --secret app-secret --read docs --expires 90m --json
key allow app --write docs/in/ --json
key disallow app docs/in/ --json
key rotate app --overlap 5m -y --json
key ls --json
issuer add idp https://localhost/idp --audience store --keys keys.json --json
key trust app --issuer idp --claim sub=ann --json
issuer ls --json
connect boto3 --json
webhook ls --json
mirror ls --json
backup make ./nightly --keep 30d --json
backup make ./nightly --keep 7d
backup check ./nightly
backup ls ./nightly
backup ls ./nightly --json
backup restore ./nightly site --as copy --json             | /copy/doc anonymous:/copy/doc
bucket rm site -y --json                                   | /site
backup restore ./nightly site -y                           | /site/doc anonymous:/site/doc
backup make ./hourly --keep 90m
backup check ./hourly
DYNAMO_BACKUP_PASSPHRASE=k7Qv2xp backup make ./monthly
DYNAMO_BACKUP_PASSPHRASE=k7Qv2xp backup check ./monthly
key rm app -y --json
wait
"""
"""Each command may be followed by the URLs, the directory or the output that show its effect."""


def run_commands(node: Node) -> dict[str, Outcome]:
    (node.folder / "keys.json").write_text(json.dumps(key_set(1)))
    (node.folder / "tree").mkdir()
    for name in ("a.txt", "b.html"):
        (node.folder / "tree" / name).write_text(name)
    for request in (
        s3_request("CreateBucket"),
        OPERATIONS["PutObject"],
        OPERATIONS["PutBucketPolicy"],
    ):
        node.require(address(request, "site"))
    variables = {
        "DYNAMO_ADMIN_TOKEN": ADMIN_TOKEN,
        "DYNAMO_BACKUP_PASSPHRASE": "the passphrase of the backups",
    }
    with node.start_commands(node.folder, **variables) as run:
        return dict(_run_line(node, run, line) for line in _SCRIPT.strip().splitlines())


def _run_line(node: Node, run: RunCommand, line: str) -> tuple[str, Outcome]:
    command, _, probes = map(str.strip, line.partition("|"))
    words = shlex.split(command)
    variables = dict([words.pop(0).split("=")]) if "=" in words[0] else {}
    status, output, errors = run(words, ROOT_KEY, **variables)
    seen = {probe: _observe(node, probe, output) for probe in probes.split()}
    if "--json" in command and status == 0:
        seen["json"] = _shape(json.JSONDecoder().raw_decode(output or "null")[0])
    return command, Outcome(status == 0, status, dict(flatten(seen)), errors)


def _observe(node: Node, probe: str, output: str) -> Any:
    if probe == "stdout":
        return output
    if probe.startswith("./"):
        files = sorted(path for path in (node.folder / probe).rglob("*") if path.is_file())
        return [[str(path.relative_to(node.folder)), path.read_text()] for path in files]
    anonymous, _, target = probe.rpartition(":")
    path, _, query = target.partition("?")
    request = ClientRequest(
        "GET",
        path,
        tuple(parse_qsl(query, keep_blank_values=True)),
        is_s3=not path.startswith("/v1/"),
        credentials="none" if anonymous else "header",
    )
    return describe(node.send(request))


LOAD_COUNTERS = ("stalls", "probes_failed", "refutations", "overflow")
"""Gossip counters that exist only once a busy machine has delayed the node."""


def _shape(value: Any) -> Any:
    """Reduce JSON output to its field names. Its values include times, rates and secrets."""
    if isinstance(value, dict):
        return {name: _shape(each) for name, each in value.items() if name not in LOAD_COUNTERS}
    if isinstance(value, list):
        return {"item": _shape(value[0])} if value else {}
    return "value"
