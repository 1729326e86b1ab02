"""Imported keys get the same decisions here as in a real MinIO."""

import base64
import hashlib
import json
import os
import subprocess
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from random import Random
from typing import Any, NamedTuple
from urllib.parse import quote

import pytest

from tests.clients.other_stores import RealStore, run_minio
from tests.clients.s3_server import ADMIN_TOKEN, COMMAND_S, find_installed, run, wait_for
from tests.features.access.policies import allow, deny, document, write_export
from tests.support.processes import Cluster, free_ports
from tests.support.signing import Signer

SEEDS = range(100)
OPERATIONS = 16
"""Operations for the access key of each set, and for one of its users."""

SECRET = "the-password"
BUCKETS = ("docs", "data")
FILES = ("top.txt", "in/a.txt", "in/b.jpg", "out/a.txt")
ACTIONS = (
    *("*", "*", "Get*", "Put*", "List*", "Delete*", "*Object", "GetObject", "PutObject"),
    *("DeleteObject", "ListBucket", "GetObjectVersion", "DeleteObjectVersion", "CreateBucket"),
    *("ListBucketVersions", "ListAllMyBuckets", "GetBucketLocation", "GetObjectTagging"),
    *("PutObjectTagging", "GetObjectVersionTagging", "GetBucketPolicy", "DeleteBucket"),
    *("GetLifecycleConfiguration", "ListBucketMultipartUploads", "AbortMultipartUpload"),
)
PLACES = (
    *("*", "*", "docs", "docs/*", "docs/*", "docs*", "d???", "d*/*", "data", "data/*", "*/in/*"),
    *("docs/in/*", "docs/*.jpg", "docs/top.txt", "docs/in/?.txt", "docs/${aws:username}/*"),
)
CONDITIONS = (
    {"IpAddress": {"aws:SourceIp": ["127.0.0.0/8"]}},
    {"NotIpAddress": {"aws:SourceIp": ["127.0.0.0/8"]}},
    {"Bool": {"aws:SecureTransport": ["false"]}},
    {"DateGreaterThan": {"aws:CurrentTime": ["2020-01-01T00:00:00Z"]}},
    {"StringLike": {"aws:username": ["ann*"]}},
    {"StringNotLike": {"aws:userid": ["ann*"]}},
    {"StringLike": {"aws:Referer": ["*"]}},
    {"StringEquals": {"aws:principaltype": ["User"]}},  # The import refuses this one.
)


def random_statement(rng: Random) -> dict[str, Any]:
    """Return a statement. None has NotAction, with which MinIO's export fails."""
    make, kind = deny if rng.random() < 0.25 else allow, rng.random()
    if kind < 0.15:
        operator = rng.choice(("StringLike", "StringNotLike", "StringEquals"))
        prefixes = rng.sample(("", "in/", "in/*", "${aws:username}/*"), 2)
        return make("ListBucket", "docs", Condition={operator: {"s3:prefix": prefixes}})
    actions = " ".join(rng.sample(ACTIONS, rng.randint(1, 5)))
    found = make(actions, *rng.sample(PLACES, rng.randint(1, 3)))
    if kind < 0.3:
        found["Condition"] = rng.choice(CONDITIONS)
    return found


def random_policy(rng: Random) -> dict[str, Any]:
    return document(*(random_statement(rng) for _ in range(rng.randint(1, 4))))


def add_set(parts: dict[str, Any], seed: int) -> None:
    """Add two users, a group, an access key and their policies."""
    rng = Random(seed)
    own = {f"policy{seed}-{number}": random_policy(rng) for number in range(3)}
    parts["policies"] |= own

    def mapping() -> dict[str, Any]:
        names = rng.sample([*own, rng.choice(("readonly", "writeonly", "readwrite"))], 2)
        return {"version": 1, "policy": ",".join(names[: rng.randint(1, 2)])}

    def status() -> str:
        return "disabled" if rng.random() < 0.06 else "enabled"

    users = [f"ann{seed}", f"bob{seed}"]
    for user in users:
        parts["users"][user] = {"secretKey": SECRET, "status": status()}
        if rng.random() < 0.9:
            parts["user_mappings"][user] = mapping()
    members = rng.sample(users, rng.randint(1, 2))
    parts["groups"][f"team{seed}"] = {"version": 1, "status": status(), "members": members}
    parts["group_mappings"][f"team{seed}"] = mapping()
    parts["svcaccts"][f"job{seed}"] = {
        "parent": rng.choices([*users, "admin", "former-root"], (8, 8, 3, 1))[0],
        "accessKey": f"job{seed}",
        "secretKey": SECRET,
        "claims": {},
        "sessionPolicy": random_policy(rng) if rng.random() < 0.6 else None,
        "status": status(),
    }


class Operation(NamedTuple):
    method: str
    path: str
    body: bytes = b""
    headers: dict[str, str] | None = None


def random_operations(rng: Random, user: str) -> list[Operation]:
    """Return operations that leave `FILES` in place, so that their order does not matter."""
    bucket = "/" + rng.choice((*BUCKETS, "docs"))

    def old() -> str:
        return f"{bucket}/{rng.choice(FILES)}"

    def name() -> str:
        return rng.choice(("", "in/", "out/", f"{user}/")) + rng.choice(("n.txt", "n.jpg"))

    def new() -> str:
        return f"{bucket}/{name()}"

    prefix = quote(rng.choice(("", "in/", "in/a", "out/", f"{user}/")), safe="")
    batch = f"<Delete><Object><Key>{name()}</Key></Object></Delete>".encode()
    tags = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
    settings = ("location", "lifecycle", "policy", "versioning", "uploads", "acl", "tagging")
    choices = [
        Operation("GET", "/"),
        *(Operation(method, bucket) for method in ("HEAD", "GET", "PUT", "DELETE")),
        *(Operation("GET", f"{bucket}?{each}=") for each in settings),
        Operation("GET", f"{bucket}?list-type=2&prefix={prefix}"),
        Operation("GET", f"{bucket}?prefix={prefix}&versions="),
        *(Operation(method, path()) for method in ("GET", "HEAD") for path in (old, new)),
        *(Operation("GET", f"{old()}?{each}") for each in ("versionId=null", "tagging=", "acl=")),
        Operation("GET", f"{old()}?tagging=&versionId=null"),
        Operation("PUT", f"{old()}?tagging=", tags),
        Operation("DELETE", f"{old()}?tagging="),
        Operation("PUT", new(), b"x"),
        Operation("PUT", new(), b"x", {"x-amz-acl": "public-read", "x-amz-tagging": "a=b"}),
        Operation("PUT", new(), b"", {"x-amz-copy-source": old()}),
        Operation("POST", f"{new()}?uploads="),
        Operation("DELETE", new()),
        Operation("DELETE", f"{new()}?versionId=null"),
        Operation("POST", f"{bucket}?delete=", batch),
    ]
    return rng.sample(choices, OPERATIONS)


def is_allowed(store: HTTPConnection, key_id: str, operation: Operation) -> bool:
    method, path, body, more = operation
    digest = {"content-md5": base64.b64encode(hashlib.md5(body).digest()).decode()} if body else {}
    signer = Signer(key_id, SECRET, f"{store.host}:{store.port}")
    with closing(store):
        store.request(method, path, body, signer.headers(method, path, body, digest | (more or {})))
        answer = store.getresponse()
        text = answer.read()
    assert answer.status in (200, 204, 403, 404, 409), (operation, text)
    assert b"SignatureDoesNotMatch" not in text
    return (
        answer.status != 403 and b"InvalidAccessKeyId" not in text and b"AccessDenied" not in text
    )


@pytest.fixture
def minio(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RealStore]:
    find_installed(monkeypatch)
    with run_minio(tmp_path) as store:
        monkeypatch.setenv("MC_HOST_old", store.url.replace("//", f"//admin:{SECRET}@"))
        yield store


@pytest.fixture
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, int]]:
    """Return the API URL and the S3 port of a node that has MinIO's root credentials."""
    (port,) = free_ports(1)
    settings = {"access": "keys", "cluster": {"admin_token": ADMIN_TOKEN}}
    own = {"n1": {"listen": {"s3": f"127.0.0.1:{port}"}}}
    cluster = Cluster(tmp_path_factory.mktemp("import"), ["n1"], settings, own, token=ADMIN_TOKEN)
    try:
        wait_for(cluster.start())
        root = json.dumps({"id": "admin", "secret": SECRET, "create_buckets": True}).encode()
        assert wait_for(cluster.ask("n1", "POST", "/v1/keys", root)).status == 201
        yield cluster["n1"].url, port
        assert cluster.tracebacks() == ""
    finally:
        wait_for(cluster.close())


def load_and_export(folder: Path, parts: dict[str, Any]) -> Path:
    """Load all sets into MinIO, and return MinIO's own export of them."""
    write_export(folder / "sets.zip", parts)
    run("mc", "admin", "cluster", "iam", "import", "old", folder / "sets.zip")
    for part, words in (("groups", ["group"]), ("svcaccts", ["user", "svcacct"])):
        for name, each in parts[part].items():
            if each["status"] == "disabled":  # MinIO's import enables these.
                run("mc", "admin", *words, "disable", "old", name)
    run("mc", "admin", "cluster", "iam", "export", "old", cwd=folder)
    return folder / "old-iam-info.zip"


def test_imported_keys_are_allowed_what_minio_allows(
    minio: RealStore, node: tuple[str, int], tmp_path: Path
) -> None:
    parts: dict[str, Any] = defaultdict(dict)
    for seed in SEEDS:
        add_set(parts, seed)
    export = load_and_export(tmp_path, parts)
    options = ("--yes", "--json", "--root-user", "admin", "--node", node[0])
    done = subprocess.run(
        (sys.executable, "-m", "dynamo.cli", "key", "import", export, *options),
        env={**os.environ, "DYNAMO_ADMIN_TOKEN": ADMIN_TOKEN},
        capture_output=True,
        timeout=COMMAND_S,
        check=False,
    )
    assert (done.returncode, bool(done.stdout)) == (1, True), done.stderr
    reports = json.loads(done.stdout)["keys"]
    assert len(reports) == 3 * len(SEEDS)
    named = {each["id"] for each in reports if each["problems"]}
    assert len(named) < len(reports) / 5, "naming every key would excuse every refusal"

    hosts = (minio.url.removeprefix("http://"), f"127.0.0.1:{node[1]}")
    stores = [HTTPConnection(host, timeout=COMMAND_S) for host in hosts]
    for bucket in BUCKETS:
        for path in (f"/{bucket}", *(f"/{bucket}/{name}" for name in FILES)):
            assert all(is_allowed(store, "admin", Operation("PUT", path)) for store in stores)
    counts, wrong = Counter[tuple[bool, bool]](), []
    for key_id in (f"{name}{seed}" for seed in SEEDS for name in ("job", ("ann", "bob")[seed % 2])):
        user = parts["svcaccts"].get(key_id, {}).get("parent", key_id)
        for operation in random_operations(Random(key_id), user):
            there, here = (is_allowed(store, key_id, operation) for store in stores)
            counts[there, here] += 1
            if here != there and (here or key_id not in named):
                wrong.append(f"{key_id}: MinIO {there}, here {here}: {operation}")
    print(f"(MinIO, here): {counts}; {len(named)} keys named")
    assert not wrong, "\n".join(wrong)
    assert min(counts[True, True], counts[False, False]) > counts.total() / 5
