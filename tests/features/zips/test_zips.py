"""Zip files from a cluster in one process."""

import io
import json
import os
import random
import zipfile
from pathlib import Path
from urllib.parse import quote, urlencode

import pytest
from twisted.internet.defer import Deferred

from dynamo.errors import MissingChunks, Overloaded
from dynamo.features.zips import api, service, spooled_bytes
from dynamo.http.spool import SLOT_BYTES, Spool
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.runtime.worker_threads import run_inline
from tests.support.cluster import API_PORT
from tests.support.http import Client
from tests.support.s3 import ADMIN, LOOPBACK, MIB, customer_key, request_of
from tests.support.s3_users import Users

LARGE = random.Random(1).randbytes(MIB + 5)


class Folder:
    """A new bucket of the user `main`, with these files."""

    def __init__(self, users: Users, files: dict[str, bytes]) -> None:
        self.users, self.bucket = users, users.make_bucket()
        self.name, self.path = self.bucket[1:], f"/v1/buckets{self.bucket}/zip"
        for key, body in files.items():
            self.put(key, body)

    def put(self, key: str, body: bytes, headers: dict[str, str] | None = None) -> None:
        path = f"{self.bucket}/{quote(key, safe='')}"
        assert self.users.ask("main", "PUT", path, body, headers).status == 200

    def ask(self, prefix: str = "", names: object = None, user: str = "main"):
        method, form = ("GET", "") if names is None else ("POST", form_of(names))
        path = f"{self.path}?prefix={quote(prefix)}"
        return self.users.ask(user, method, path, form.encode(), port=API_PORT)

    def get(self, prefix: str = "", names: object = None, user: str = "main") -> dict[str, bytes]:
        answer = self.ask(prefix, names, user)
        assert answer.status == 200, answer
        return unpack(answer.body)

    def begin(self, user: str = "main") -> Client:
        """Return a client that has asked for all files, and does not read yet."""
        cluster, key = self.users.s3.cluster, self.users.keys[user]
        sites = {address.port: site for address, site in cluster.nodes["n1"].client_ports.sites}
        client = Client(sites[API_PORT], LOOPBACK, lambda: cluster.pass_time(0.2))
        client.wire.always_full = True
        headers = {"Authorization": f"Bearer {key['id']}.{key['secret']}"}
        client.send(request_of("GET", self.path, headers=headers))
        return client

    def finish(self, client: Client) -> bytes:
        """Let a client read on, and return the body without its framing."""
        client.wire.always_full = False
        client.channel.resumeProducing()
        self.users.s3.cluster.pass_time(1)
        rest, body = client.wire.value().partition(b"\r\n\r\n")[2], b""
        while rest:
            size, _, rest = rest.partition(b"\r\n")
            body, rest = body + rest[: int(size, 16)], rest[int(size, 16) + 2 :]
        client.vanish()
        return body


def form_of(names: object) -> str:
    return urlencode({"names": json.dumps(names)})


def unpack(data: bytes) -> dict[str, bytes]:
    with zipfile.ZipFile(io.BytesIO(data)) as opened:
        assert len(set(opened.namelist())) == len(opened.namelist())
        return {name: opened.read(name) for name in opened.namelist()}


@pytest.fixture(scope="module")
def users() -> Users:
    return Users()


def test_a_folder_has_all_its_files_and_no_others(users: Users, monkeypatch) -> None:
    monkeypatch.setattr(service, "PAGE_SIZE", 2)
    files = {"ü/a": b"one", "ü/empty/": b"", "ü/large": LARGE, "ü/sub/b": b"", "ü/z": b"z"}
    folder = Folder(users, {f"top/{key}": body for key, body in files.items()} | {"top/üb": b"no"})
    folder.put("top/ü/z", b"secret", {"x-amz-server-side-encryption": "AES256"})
    answer = folder.ask("top/ü/")
    assert unpack(answer.body) == files | {"ü/z": b"secret"}
    assert answer.headers["content-disposition"] == "attachment; filename*=UTF-8''%C3%BC.zip"
    assert folder.ask("nothing/").status == 404
    assert users.ask("main", "HEAD", folder.path, port=API_PORT).status == 200


def test_chosen_files_and_folders_come_once_each(users: Users) -> None:
    folder = Folder(users, dict.fromkeys(("d/a", "d/b", "d/s/1", "d/s/2", "d/t"), b"x"))
    got = folder.get("d/", ["t", "s/", "s/1", "a", "a", "gone"])
    assert list(got) == ["d/a", "d/s/1", "d/s/2", "d/t", "NOTES.txt"]
    assert got["NOTES.txt"] == b"Left out, because it does not exist any more: 'gone'\n"
    for wrong in ([], "a", [1], ["a\0"], ["x" * 1024]):
        assert folder.ask("d/", wrong).status == 400


def test_hostile_names_are_unpacked_inside_the_folder(users: Users, tmp_path: Path) -> None:
    keys = ("../../up", "/etc/x", "C:\\x", "a//b", "line\nbreak", "same", "same/below", "ä" * 512)
    folder = Folder(users, {key: key.encode() for key in keys})
    got = folder.get()
    assert got.pop("NOTES.txt").count(b"\n") == len(keys) - 1
    for path, body in got.items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_bytes(body)
    inside = (tmp_path / folder.name).rglob("*")
    assert sorted(path.read_text() for path in inside if path.is_file()) == sorted(keys)


def test_all_siblings_are_included(users: Users) -> None:
    users.ask("main", "PUT", "/v1/buckets/carts", port=API_PORT)
    path = "/v1/buckets/carts/objects/cart.txt"
    context = users.ask("main", "GET", path, port=API_PORT).headers["x-dynamo-context"]
    for body in (b"milk", b"tea"):
        users.ask("main", "PUT", path, body, {"X-Dynamo-Context": context}, port=API_PORT)
    got = unpack(users.ask("main", "GET", "/v1/buckets/carts/zip", port=API_PORT).body)
    assert got.pop("NOTES.txt").startswith(b"A sibling of 'cart.txt' is in 'cart~")
    assert (got.pop("carts/cart.txt"), *got.values()) == (b"tea", b"milk")


def allow_alt(folder: Folder, *more: dict[str, object]) -> None:
    arn = f"arn:aws:s3:::{folder.name}"
    every = {"Principal": {"AWS": folder.users.keys["alt"]["id"]}, "Resource": [arn, f"{arn}/*"]}
    rules = [{"Effect": "Allow", "Action": ["s3:ListBucket", "s3:GetObject"]}, *more]
    policy = {"Version": "2012-10-17", "Statement": [every | rule for rule in rules]}
    put = folder.users.ask("main", "PUT", f"{folder.bucket}?policy", json.dumps(policy).encode())
    assert put.status == 204, put


def test_only_permitted_files_are_included_and_the_rest_listed(users: Users) -> None:
    folder = Folder(users, {"open": b"x"})
    folder.put("tagged", b"hidden", {"x-amz-tagging": "level=secret"})
    folder.put("own key", b"hidden", customer_key(1))
    assert [folder.ask(user=user).status for user in ("alt", "")] == [403, 403]
    secret = {"StringEquals": {"s3:ExistingObjectTag/level": "secret"}}
    allow_alt(folder, {"Effect": "Deny", "Action": "s3:GetObject", "Condition": secret})
    for names in (None, ["open", "own key", "tagged"]):
        assert folder.get("", names, "alt") == {
            f"{folder.name}/open": b"x",
            "NOTES.txt": b"Left out, because it needs a customer key (SSE-C): 'own key'\n"
            b"Left out, because you may not read it: 'tagged'\n",
        }


def test_a_presigned_url_opens_its_folder_and_no_other(users: Users) -> None:
    folder = Folder(users, {"a b/1": b"x", "a b/2": b"y", "c/3": b"z"})
    told = users.ask("main", "GET", f"{folder.path}/link?prefix=a%20b/", port=API_PORT)
    url, form = json.loads(told.body)["url"], form_of(["2"]).encode()
    assert unpack(users.ask("", "POST", url, form, port=API_PORT).body) == {"a b/2": b"y"}
    assert users.ask("", "POST", url.replace("a%20b", "c"), port=API_PORT).status == 403


def test_a_file_that_is_replaced_while_the_client_waits_comes_as_it_is_now(
    users: Users, monkeypatch
) -> None:
    folder = Folder(users, {"a": LARGE, "b": LARGE[::-1]})
    client = folder.begin()
    assert len(client.wire.value()) < MIB / 2
    folder.put("b", b"new")
    stream, streams = Coordinator.stream, iter([None])

    async def gone():
        raise MissingChunks(())
        yield

    monkeypatch.setattr(
        Coordinator, "stream", lambda *args: stream(*args) if next(streams, True) else gone()
    )
    got = unpack(folder.finish(client))
    assert got[f"{folder.name}/a"] == LARGE
    assert got[f"{folder.name}/b"] == b"new"


def test_mid_stream_failure_aborts_the_download(users: Users, monkeypatch) -> None:
    folder = Folder(users, {"a": LARGE, "b": b"x"})
    client = folder.begin()

    def fail(*_: object) -> None:
        raise Overloaded("memory")

    monkeypatch.setattr(Coordinator, "stream", fail)
    body = folder.finish(client)
    assert (client.wire.aborted, client.wire.value().endswith(b"\r\n0\r\n\r\n")) == (True, False)
    assert len(body) > MIB
    assert not zipfile.is_zipfile(io.BytesIO(body))
    assert folder.ask().status == 503  # Before the first byte, the client learns why.


@pytest.mark.parametrize("lost", ["key", "bucket"])
def test_zip_stops_after_key_revocation_or_bucket_deletion(users: Users, lost: str) -> None:
    users.keys["alt"] = users.s3.make_key(f"loses its {lost}")
    folder = Folder(users, {"a": LARGE[:60_000], "b": LARGE[:60_000], "c": b"the last file"})
    allow_alt(folder)
    client = folder.begin("alt")
    bucket = f"/v1/buckets{folder.bucket}?recursive=true"
    path = f"/v1/keys/{users.keys['alt']['id']}" if lost == "key" else bucket
    admin = {"Authorization": f"Bearer {ADMIN}"}
    assert users.s3.ask("DELETE", path, headers=admin, port=API_PORT).status < 300
    folder.finish(client)
    assert (client.wire.aborted, b"the last file" in client.wire.value()) == (True, False)


def test_too_many_downloads_are_rejected_until_one_ends(users: Users, monkeypatch) -> None:
    monkeypatch.setattr(api, "ZIPS_MAX", 1)
    folder = Folder(users, {"a": LARGE})
    client = folder.begin()
    assert folder.ask().status == 503
    client.vanish()
    assert folder.ask().status == 200


def test_spooled_bytes_wait_on_disk_and_give_their_space_back(tmp_path: Path) -> None:
    spool, got = Spool(tmp_path, run_inline, os.urandom), list[bytes]()
    pieces = [
        bytes([number]) * (SLOT_BYTES // 2) for number in range(2 * spooled_bytes.IN_MEMORY_MAX + 3)
    ]

    async def take(piece: bytes) -> None:
        got.append(piece)

    async def pass_through(waiting: spooled_bytes.SpooledBytes) -> str:
        try:
            for piece in pieces:
                await waiting.add(piece)
            await waiting.write_to(take)
        except Overloaded:
            return "refused"
        finally:
            waiting.free()
        return "passed"

    ends = [
        Deferred.fromCoroutine(pass_through(spooled_bytes.SpooledBytes(each)))
        for each in (spool, None)
    ]
    assert [end.result for end in ends] == ["passed", "refused"]
    assert b"".join(got) == b"".join(pieces)
    assert spool.file_bytes is None
