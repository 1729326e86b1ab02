"""Each job on files of the command line and the Python client, with a check of its effect."""

import os
from contextlib import suppress
from pathlib import Path
from random import Random
from threading import Thread

import attrs
from blake3 import blake3

from dynamo.cli.root import CommandFailed, root
from dynamo.cli.support.session import Session
from dynamo.client import Client, Failure
from dynamo.client.node_list import NodeList
from dynamo.client.upload_limits import MIB

REQUEST_BYTES = 5 * MIB
REPEATABLE_BYTES = 3 * MIB // 2
"""The limits of the nodes and of a pipe that the jobs assume."""

HUGE = Random(0).randbytes(REQUEST_BYTES + 9)
LONG = HUGE[: REPEATABLE_BYTES + 9]
LARGE = HUGE[:1_200_000]
"""HAProxy streams this."""
SMALL = HUGE[:200_000]

JOBS = {}
COVERED = set()


@attrs.frozen
class Place:
    """Where one job runs. Its keys begin with the name of its local `folder`."""

    url: str
    client: Client
    witness: Client
    """Reaches a healthy node directly, to prepare the job and to check it."""
    folder: Path
    resends_streams: bool

    def file(self, name="a", bucket="plain"):
        return bucket, f"{self.folder.name}/{name}"

    def store(self, name="a", bucket="plain", data=SMALL):
        return self.witness.put(*self.file(name, bucket), data)

    def read_files(self, bucket="plain"):
        """Return the contents by name. Siblings raise `Conflict`."""
        return {
            entry.key.partition("/")[2]: self.witness.get(bucket, entry.key).data
            for entry in self.witness.list(*self.file("", bucket))
        }

    def run(self, line):
        """Run a command, in which @ stands for the job's prefix and ~ for its folder."""
        session = Session()
        session.node = self.url
        session.nodes = NodeList(self.url, None)  # It must not bypass the balancer.
        words = line.replace("@", self.folder.name).split()
        words = [word.replace("~", str(self.folder)) for word in words]
        try:
            assert not root.main(words, "dynamo", obj=session, standalone_mode=False)
        except CommandFailed as error:
            raise error.failure from None

    def pipe(self, blocks, options=""):
        def write():
            with suppress(BrokenPipeError), open(self.folder / "pipe", "wb") as file:
                file.writelines(blocks)

        os.mkfifo(self.folder / "pipe")
        Thread(target=write, daemon=True).start()
        self.run(f"cp ~/pipe plain/@/a {options}")


def job(covered):
    """Register a job for these subcommands, and these methods of `Client` with a leading dot."""
    COVERED.update(covered.split())
    return lambda function: JOBS.setdefault(function.__name__, function)


@job("cp")
def upload_folder(place):
    (place.folder / "d").mkdir()
    files = {"d/small": SMALL, "d/large": LARGE}
    for name, data in files.items():
        (place.folder / name).write_bytes(data)
    place.run("cp -r ~/d plain/@/")
    assert place.read_files() == files


@job("cp")
def upload_parts(place):
    (place.folder / "a").write_bytes(HUGE)
    place.run("cp ~/a plain/@/a")
    assert place.read_files() == {"a": HUGE}


@job("cp")
def short_pipe(place):
    place.pipe([LARGE])
    assert place.witness.stat(*place.file()).etag == blake3(LARGE).hexdigest()


def _send_unrepeatable(place, send, data):
    try:
        send(iter([data]))
    except Failure as failure:
        if place.resends_streams or "parts that can be repeated" not in failure.message:
            raise
        assert place.read_files() in ({}, {"a": data})
    else:
        assert place.read_files() == {"a": data}


@job("cp")
def long_pipe(place):
    _send_unrepeatable(place, place.pipe, LONG)


@job(".put")
def stream_beyond_one_request(place):
    _send_unrepeatable(place, lambda blocks: place.client.put(*place.file(), blocks), HUGE)


@job("cp cat")
def download(place):
    place.store()
    place.store("b", data=b"text")
    place.run("cp plain/@/a ~/a")
    place.run("cat plain/@/b")
    assert (place.folder / "a").read_bytes() == SMALL


@job("cp")
def copy(place):
    place.store()
    place.run("cp plain/@/a plain/@/b")
    assert place.read_files() == {"a": SMALL, "b": SMALL}


@job("mv")
def move(place):
    place.store()
    place.run("mv plain/@/a strict/@/b")
    assert (place.read_files(), place.read_files("strict")) == ({}, {"b": SMALL})


@job("rm")
def remove(place):
    place.store()
    place.run("rm -r plain/@/ --yes")
    assert place.read_files() == {}


@job("ls du link")
def describe(place):
    place.store()
    for line in ("ls plain/@/", "du plain/@/", "link plain/@/a"):
        place.run(line)


@job("versions rm")
def erase_version(place):
    place.store("a", "locked")
    newest = place.store("a", "locked", b"new")
    place.run("versions locked/@/a")
    place.run(f"rm locked/@/a --version {newest.version} --yes")
    assert place.read_files("locked") == {"a": SMALL}


@job("restore")
def restore(place):
    place.store("a", "locked")
    place.witness.delete(*place.file("a", "locked"))
    place.run("restore locked/@/a")
    assert place.read_files("locked") == {"a": SMALL}


@job("retention legal-hold")
def lock(place):
    place.store("a", "locked")
    place.run("legal-hold locked/@/a on")
    place.run("retention locked/@/a --mode governance --until 1d --yes")
    for route in ("legal-hold", "retention"):
        state = place.witness.request("GET", f"/v1/buckets/locked/{route}/{place.folder.name}/a")
        assert state.json()[route.replace("-", "_")]


@job("uploads")
def abort_upload(place):
    uploads = "/v1/buckets/plain/uploads"
    place.witness.request("POST", f"{uploads}/{place.folder.name}/a")
    place.run("uploads rm plain/@/ --yes")
    listing = place.witness.request("GET", f"{uploads}?prefix={place.folder.name}/")
    assert listing.json()["uploads"] == []


@job(".put .update")
def write_conditionally(place):
    place.client.put(*place.file("a", "strict"), b"1", if_absent=True)
    place.client.update(*place.file("a", "strict"), lambda old: old + b"2")
    assert place.read_files("strict") == {"a": b"12"}


@job(".get .stream .open")
def read(place):
    for name in "abc":
        place.store(name)
    assert place.client.get(*place.file("a")).data == SMALL
    assert b"".join(place.client.stream(*place.file("b"), offset=1)) == SMALL[1:]
    with place.client.open(*place.file("c")) as file:
        assert file.read() == SMALL


@job(".list .stat .exists .presign")
def inspect(place):
    place.store()
    assert [entry.size for entry in place.client.list(*place.file(""))] == [len(SMALL)]
    assert place.client.stat(*place.file()).size == len(SMALL)
    assert not place.client.exists(*place.file("b"))
    assert place.folder.name in place.client.presign(*place.file())


@job(".copy .move")
def copy_and_move_unless_present(place):
    place.store()
    place.client.copy(*place.file(), *place.file("b", "strict"), if_absent=True)
    place.client.move(*place.file("b", "strict"), *place.file("c"), overwrite=False)
    assert (place.read_files(), place.read_files("strict")) == ({"a": SMALL, "c": SMALL}, {})


@job(".tags .set_tags .delete")
def tag_and_delete(place):
    place.store()
    place.client.set_tags(*place.file(), {"t": "1"})
    assert place.client.tags(*place.file()) == {"t": "1"}
    place.client.delete(*place.file())
    assert place.read_files() == {}


@job(".versions .list_versions .delete_version")
def list_and_erase_versions(place):
    file = place.file("a", "locked")
    version = place.store("a", "locked").version
    assert version in [each.version for each in place.client.versions(*file)]
    place.client.delete_version(*file, version)
    assert version not in [each.version for each in place.client.list_versions(*file)]
