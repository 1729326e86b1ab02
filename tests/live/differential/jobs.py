"""Runs seeded jobs of `cp`, `mv` and `rm`, each on its own trees, first dry and then for real.

Files fail through a quota, a narrow key, siblings, a broken link or a missing source.
"""

import json
import shlex
import shutil
from collections.abc import Iterator, Mapping
from itertools import product
from random import Random
from urllib.parse import quote

import attrs

from tests.features.access.policies import allow, deny
from tests.live.differential.callers import Caller
from tests.live.differential.node import ROOT_KEY, ClientRequest, Node, RunCommand, api_request
from tests.live.differential.outcomes import Facts, Outcome, flatten

JOBS_PER_SEED = 40
QUOTA_BYTES = 2000
LARGE = "x" * 2 * QUOTA_BYTES
"""Only this content exceeds the quota, in whichever order the files arrive."""

SIBLINGS = "<siblings>"
BROKEN_LINK = "<broken link>"
NO_FILE = "<no file>"
"""Stands for the source of a line with an error of the whole command."""

_IN_TURN = "--jobs=1"
"""For jobs in which the order of the threads could decide what is done."""

_WORK = "work"
_FOLDERS = ("blog", "logs", "shop")
_NAMES = (*_FOLDERS, "post", "a.log", "b.jpg", ".env", "[a]", "ä %41#")
_PATTERNS = (
    *("*.log", "*.jpg", ".*", "blog", "logs/", "shop/", "post", "[a]", "[!b]*", "?.log", "typo"),
    *("logs/*", "blog/post", "*/logs/*", "**/*.log", "/blog", "./post", "stage/*", "stage/blog"),
    *("SOURCE/*.log", "SOURCE/blog", "*/*", "/*.log", "stage/", "*.{jpg,log}", "[^b]*"),
)


@attrs.frozen
class Job:
    verb: str
    sources: tuple[str, ...]
    target: str
    """Empty for `rm`."""

    flags: tuple[str, ...]
    patterns: tuple[str, ...]
    files: Mapping[str, str] = attrs.field(hash=False)
    """The content of each path before the job. Local paths begin with `./`."""

    buckets: Mapping[str, str] = attrs.field(hash=False)
    """The kind of each bucket. The second has a quota."""

    denied: tuple[str, ...]
    """The actions that the key's policy denies, and for which paths."""

    grants: tuple[tuple[str, str], ...]
    """The key's right in each folder. A key with neither a policy nor grants owns the buckets."""

    @property
    def arguments(self) -> list[str]:
        patterns = [f"--exclude={pattern}" for pattern in self.patterns]
        return [self.verb, *self.sources, *filter(None, [self.target]), *self.flags, *patterns]

    @property
    def real(self) -> Job:
        """The job without --dry-run."""
        return attrs.evolve(self, flags=tuple(flag for flag in self.flags if flag != "--dry-run"))

    def __str__(self) -> str:
        files = {path: content[:20] for path, content in self.files.items()}
        key = self.denied or self.grants
        return f"{shlex.join(self.arguments)}\n    buckets {self.buckets}, key {key}, files {files}"


def draw_jobs(seed: int) -> Iterator[tuple[Job, Job]]:
    """Yield the dry run of each job, and the job. Every fourth is as plain as most scripts."""
    random = Random(seed)
    for number in range(JOBS_PER_SEED):
        job = _draw_job(random, f"main-{seed}-{number}", f"tight-{seed}-{number}")
        if number % 4:
            job = _vary(random, job)
        yield attrs.evolve(job, flags=(*job.flags, "--dry-run")), job


def _draw_job(random: Random, main: str, tight: str) -> Job:
    verb, origin, destination = random.choice(
        [("cp", ".", main), ("cp", ".", tight), ("cp", main, "."), ("cp", main, ".")]
        + [("cp", main, main), ("cp", main, tight), ("mv", main, tight)]
        + [("mv", main, main), ("rm", main, "")] * 2
    )
    buckets = {name: random.choice(("siblings", "latest", "versioned")) for name in (main, tight)}
    stage, live = f"{origin}/stage", f"{destination}/live"
    files = _draw_tree(random, stage, buckets.get(origin, "local"))
    if destination:
        files |= _draw_earlier_copy(random, files, stage, live, buckets.get(destination, "local"))
    flags = ["-r", *["--json"] * random.randint(0, 1), *["--yes"] * (verb == "rm")]
    flags += [_IN_TURN] * (destination == ".")
    return Job(verb, (stage,), destination and live, tuple(flags), (), files, buckets, (), ())


def _vary(random: Random, job: Job) -> Job:
    """Draw other arguments, options and another key for the trees of a job."""
    verb, (stage,), live = job.verb, job.sources, job.target
    names = [path.removeprefix(f"{stage}/") for path in job.files if path.startswith(f"{stage}/")]
    sources = _draw_sources(random, stage, names)
    target = live and _draw_target(random, live, names, sources)
    chances = {"-r": 0.85, "--json": 0.5, "--yes": 0.9 if verb == "rm" else 0.2}
    if verb != "rm":
        chances["--no-clobber"] = 0.25
    if verb == "cp":
        chances |= {"--skip-unchanged": 0.3, "--content-type=text/x-note": 0.1}
    flags = [flag for flag, chance in chances.items() if random.random() < chance]
    denied, grants = _draw_key(random, names)
    if denied or grants or target.startswith(".") or len(sources) > 1:
        flags.append(_IN_TURN)
    patterns = random.sample(_PATTERNS, random.choice((0, 0, 1, 1, 2)))
    patterns = tuple(pattern.replace("SOURCE", stage) for pattern in patterns)
    return Job(
        verb, sources, target, tuple(flags), patterns, job.files, job.buckets, denied, grants
    )


def _draw_target(random: Random, live: str, names: list[str], sources: tuple[str, ...]) -> str:
    top = live.removesuffix("live")
    if random.random() < 0.2:
        return random.choice([live, f"{live}/.", top, f"{top}stage/", "no-bucket/live/"])
    if len(sources) > 1:
        return f"{live}/"
    named = f"{live}/{random.choice(names)}".rstrip("/")
    return random.choice([live, f"{live}/", named, top if sources[0].endswith("/.") else live])


def _draw_key(random: Random, names: list[str]) -> tuple[tuple, tuple]:
    """Return the fields `denied` and `grants` of a job."""
    kind = random.choices(("owner", "policy", "grants"), (6, 3, 1))[0]
    if kind == "policy":
        actions = ("GetObject*", "PutObject", "DeleteObject", "List*", "GetObject* List*")
        action = random.choice(actions)
        place = "*" if "List" in action else random.choice(["*", f"*/{random.choice(names)}*"])
        return (action, place), ()
    folders = ("stage/", "live/") if kind == "grants" else ()
    return (), tuple((folder, random.choice(("read", "write", "write"))) for folder in folders)


def _draw_tree(random: Random, root: str, kind: str) -> dict[str, str]:
    """In a bucket, a name may be both a file and a folder, and a folder may have a marker."""
    faults = {"local": [BROKEN_LINK], "siblings": [SIBLINGS]}.get(kind, [])
    files = {}
    for number in range(random.randint(2, 8)):
        folders = random.choices(_FOLDERS, k=random.choice((0, 0, 1, 1, 2)))
        path = "/".join([root, *folders, random.choice(_NAMES)])
        files[path] = random.choice([*[f"content {number}"] * 9, "", LARGE, *faults])
        if folders and kind != "local" and random.random() < 0.25:
            files[f"{root}/{folders[0]}"] = random.choice([f"page {number}"] * 2 + faults)
    if kind != "local" and random.random() < 0.25:
        files[random.choice([f"{root}/", f"{root}/logs/"])] = ""
    return _fit_disk(files) if kind == "local" else files


def _draw_sources(random: Random, stage: str, names: list[str]) -> tuple[str, ...]:
    if random.random() < 0.5:
        return (random.choice([stage, stage, f"{stage}/", f"{stage}/.", stage[: -len("stage")]]),)
    folders = [name.split("/")[0] + random.choice(("", "/")) for name in names if "/" in name]
    choices = [*names, *folders, *folders, random.choice(("absent", "absent/"))]
    count = min(random.randint(1, 3), len(choices))
    return tuple(f"{stage}/{name}" for name in random.sample(choices, count))


def _draw_earlier_copy(
    random: Random, files: Mapping[str, str], stage: str, live: str, kind: str
) -> dict[str, str]:
    """Return some files of the source at the target, with the same content or another."""
    copies = {}
    share = random.choice((0, 0.5, 1))
    for path, content in files.items():
        if random.random() < share and not (kind == "local" and path.endswith("/")):
            equal = "older" if content in (LARGE, SIBLINGS, BROKEN_LINK) else content
            contents = [equal, equal, "older", SIBLINGS if kind == "siblings" else "older"]
            copies[live + path.removeprefix(stage)] = random.choice(contents)
    return _fit_disk(copies) if kind == "local" else copies


def _fit_disk(files: Mapping[str, str]) -> dict[str, str]:
    """Leave out the files that have the name of a folder."""
    return {
        path: content
        for path, content in files.items()
        if not any(other.startswith(f"{path}/") for other in files)
    }


def run_jobs(seed: int, node: Node) -> dict[Job, Outcome]:
    outcomes = {}
    with node.start_commands(node.folder / _WORK) as run:
        for dry_job, job in draw_jobs(seed):
            key = _prepare(node, job)
            before = _list_writes(node, job)
            for each in (dry_job, job):
                outcomes[each] = _run_job(run, node, each, key, before)
            for path in list((node.folder / _WORK).iterdir()):
                shutil.rmtree(path) if path.is_dir() else path.unlink()
    return outcomes


def _prepare(node: Node, job: Job) -> str:
    """Create the buckets and files of a job. Return its key."""
    for (name, kind), max_bytes in zip(job.buckets.items(), (None, QUOTA_BYTES), strict=True):
        conflicts = "siblings" if kind == "siblings" else "latest"
        properties = {"conflicts": conflicts, "max_bytes": max_bytes}
        node.require(api_request(f"PUT /v1/buckets/{name}", properties))
        if kind == "versioned":
            node.require(api_request(f"PUT /v1/buckets/{name}/settings", {"versioning": "on"}))
    for path, content in job.files.items():
        if path.startswith("./"):
            file = node.folder / _WORK / path
            file.parent.mkdir(parents=True, exist_ok=True)
            file.symlink_to("nowhere") if content == BROKEN_LINK else file.write_text(content)
        else:
            for text in ("one", "two") if content == SIBLINGS else (content,):
                send_file(node, "PUT", path, text)
    return _make_key(node, job) if job.denied or job.grants else ROOT_KEY


def _make_key(node: Node, job: Job) -> str:
    key_id = next(iter(job.buckets))
    policy = [allow("*", "*"), deny(*job.denied)] if job.denied else []
    key = Caller(key_policy=policy).admit(node, key_id)
    for bucket, (prefix, right) in product(job.buckets, job.grants):
        grant = {"right": right, "prefix": prefix}
        node.administer(f"PUT /v1/buckets/{bucket}/keys/{key_id}", grant)
    return key


def send_file(node: Node, method: str, path: str, content: str = "") -> None:
    node.require(_file_request(method, path, content))


def _file_request(method: str, path: str, content: str = "") -> ClientRequest:
    bucket, _, name = path.partition("/")
    url = f"/v1/buckets/{bucket}/objects/{quote(name)}"
    return ClientRequest(method, url, body=content.encode(), is_s3=False)


def _run_job(run: RunCommand, node: Node, job: Job, key: str, before: Facts) -> Outcome:
    status, output, errors = run(job.arguments, key)
    after = _list_writes(node, job)
    facts = {
        f"file {path}": _describe_file(node, path) if path in after else "deleted"
        for path in sorted(before | after)
        if before.get(path) != after.get(path)
    }
    return Outcome(status == 0, status, facts | _read_lines(output, job), errors)


def _read_lines(output: str, job: Job) -> Facts:
    """Return what is printed of each source. Parallel files have no order."""
    facts = {}
    for line in output.splitlines():
        if "--json" in job.flags:
            fields = json.loads(line)
            deleted = f"{fields['bucket']}/{fields['key']}" if "key" in fields else NO_FILE
            source = fields.get("source", deleted)
            printed = {name[1:]: value for name, value in flatten(fields)}
        else:
            source, printed = line.partition(" -> ")[0], {"text": line}
        facts.setdefault(f"line {source}", []).append(printed)
    return facts


def _list_writes(node: Node, job: Job) -> Facts:
    """Return a value for each file that changes with any write, even of the same content."""
    folder = node.folder / _WORK
    files = (file for file in folder.rglob("*") if file.is_file())
    writes = {f"./{file.relative_to(folder)}": file.stat()[:7] for file in files}
    for bucket in job.buckets:
        listing = node.require(api_request(f"GET /v1/buckets/{bucket}/objects")).json()
        writes |= {f"{bucket}/{entry['key']}": entry for entry in listing["objects"]}
    return writes


def _describe_file(node: Node, path: str) -> tuple[int, str, str]:
    """Return the size, the beginning and the type."""
    if path.startswith("./"):
        content = (node.folder / _WORK / path).read_text()
        return len(content), content[:20], ""
    answer = node.send(_file_request("GET", path))
    if answer.status != 200:
        return 0, SIBLINGS if answer.status in (300, 409) else f"<{answer.status}>", ""
    return len(answer.body), answer.body[:20].decode(), answer.headers["content-type"]
