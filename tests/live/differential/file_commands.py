"""Runs each file command on each kind of path as each kind of caller, and records its effect."""

import re
import shutil
from collections.abc import Iterator
from itertools import product
from pathlib import Path
from random import Random
from urllib.parse import quote

import attrs

from tests.live.differential.callers import list_callers
from tests.live.differential.node import SEED, ClientRequest, Node, RunCommand, api_request
from tests.live.differential.operations import BUCKET
from tests.live.differential.outcomes import Facts, Outcome

_FILES = ("file", "folder/one", "folder/sub/ä +%41#?", "both", "both/two")
"""Each file contains its name. `both` is a file and a folder."""

_FOLDERS = ("folder/", "both/", "copies/")
_PATHS = ("file", "folder", "folder/", "both", "absent", "")
_COMMANDS = (
    "ls PATH",
    "ls -r PATH",
    "cat PATH",
    "versions PATH",
    "link PATH",
    "restore PATH",
    "cp PATH ./out/",
    "cp -r PATH ./out/",
    f"cp -r PATH {BUCKET}/copies/",
    "cp ./tree/new PATH",
    "cp -r ./tree PATH",
    "rm PATH",
    "rm -r --dry-run PATH",
    "rm -r -y PATH",
)
_RACE = f"cp -r {BUCKET}/ ./out/"
"""Whether this creates `both` as a file or as a directory depends on the order of its threads."""


@attrs.frozen
class Bucket:
    node: Node
    name: str

    def create(self, kind: str) -> None:
        line = f"PUT /v1/buckets/{self.name}"
        conflicts = "siblings" if kind == "siblings" else "latest"
        self.node.require(api_request(line, {"conflicts": conflicts}))
        if kind == "versioned":
            self.node.require(api_request(f"{line}/settings", {"versioning": "on"}))
            self._send("PUT", _FILES[0], b"an old version")
        for name in _FILES:
            self._send("PUT", name, name.encode())

    def list_etags(self) -> dict[str, str]:
        listing = self.node.require(api_request(f"GET /v1/buckets/{self.name}/objects"))
        return {entry["key"]: entry["etag"] for entry in listing.json()["objects"]}

    def undo_changes(self, original_etags: dict[str, str]) -> Facts:
        """Put the original files back, and return what had changed."""
        etags = self.list_etags()
        facts = {}
        for name in sorted({name for name, _ in etags.items() ^ original_etags.items()}):
            if name in etags:
                facts[f"stored {name}"] = self._send("GET", name)
                self._send("DELETE", name)
            else:
                facts[f"deleted {name}"] = True
            if name in original_etags:
                self._send("PUT", name, name.encode())
        return facts

    def _send(self, method: str, name: str, body: bytes = b"") -> str:
        path = f"/v1/buckets/{self.name}/objects/{quote(name)}"
        return self.node.require(ClientRequest(method, path, body=body, is_s3=False)).body.decode()


def run_file_commands(node: Node) -> dict[str, Outcome]:
    random = Random(SEED)
    (node.folder / "tree").mkdir()
    (node.folder / "tree" / "new").write_text("new")
    outcomes = {}
    with node.start_commands(node.folder) as run:
        for number, (name, caller) in enumerate(list_callers(_FOLDERS)):
            bucket = Bucket(node, f"case-{number}")
            bucket.create(random.choice(("siblings", "latest", "versioned")))
            for command, outcome in _run_commands(run, bucket, caller.admit(node, bucket.name)):
                outcomes[f"{command} as {name}"] = outcome
    return outcomes


def _run_commands(run: RunCommand, bucket: Bucket, key: str) -> Iterator[tuple[str, Outcome]]:
    etags = bucket.list_etags()
    for template, path in product(_COMMANDS, _PATHS):
        command = template.replace("PATH", f"{BUCKET}/{path}")
        if command == _RACE:
            continue
        status, output, errors = run(command.replace(BUCKET, bucket.name).split(), key)
        facts = bucket.undo_changes(etags) | _remove_downloads(bucket.node.folder / "out")
        facts["printed"] = _find_names(output)
        result = "0 with a warning" if status == 0 and "Warning:" in errors else status
        yield command, Outcome(status == 0, result, facts, errors)


def _find_names(output: str) -> list[str]:
    """Return the names of files and folders. The other output has times, IDs and signatures."""
    names = {name for path in _FILES for name in path.split("/")}
    return sorted(name for name in names if re.search(rf"\b{re.escape(name)}(?!\w)", output))


def _remove_downloads(folder: Path) -> Facts:
    files = sorted(path for path in folder.rglob("*") if path.is_file())
    facts = {f"downloaded {path.relative_to(folder)}": path.read_text() for path in files}
    shutil.rmtree(folder, ignore_errors=True)
    return facts
