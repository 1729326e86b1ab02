"""The parts of `cp`, `mv` and `rm` that need no node: patterns, ETags, lookups and concurrency."""

import hashlib
from pathlib import Path
from random import Random
from threading import Barrier, Lock
from types import SimpleNamespace

import pytest
from blake3 import blake3

from dynamo.api.files import FilePageJson
from dynamo.cli.copying import etags
from dynamo.cli.copying.concurrency import LARGE_FILES_MAX, WINDOW_MIN, FileWindow
from dynamo.cli.copying.exclusions import Exclusions
from dynamo.cli.copying.listing_cursor import ListingCursor
from dynamo.cli.copying.local_files import walk_files
from dynamo.client.paths import StoredPath
from dynamo.kernel.model.formats.parts import unquoted_s3_etag
from tests.support.replies import build
from tests.support.scripted_node import FakeTime

NAMES = [".env", "[id].js", "a.tmp", "log.1", "log/x/y.gz", "log/z.gz", "src/.env", "src/log"]


@pytest.mark.parametrize(
    ("patterns", "excluded"),
    [
        (".env **/.env */.env .*", ".env src/.env"),
        ("/.env ./.env box/in/.env s3://box/in/.env", ".env"),
        ("*.gz log/ /log log/* log/** log/*.gz log/**/*.gz", "log/x/y.gz log/z.gz"),
        ("log", "log/x/y.gz log/z.gz src/log"),
        ("x/y.gz x", "log/x/y.gz"),
        ("[id].js", "[id].js"),
        ("in *box* A.TMP s*g env", ""),
        ("* box/in/", " ".join(NAMES)),
    ],
)
def test_patterns_mean_the_same_in_the_store_and_on_this_machine(patterns, excluded):
    for name in NAMES:
        Path("box/in", name).parent.mkdir(parents=True, exist_ok=True)
        Path("box/in", name).touch()
    remaining = [name for name in NAMES if name not in excluded.split()]
    for pattern in patterns.split():
        exclusions = Exclusions([pattern], 1)
        assert [n for n in NAMES if not exclusions.covers(StoredPath("box", "in/"), n)] == remaining
        assert [file.name for file in walk_files("./box/in/", exclusions)] == remaining


def test_a_source_is_excluded_unless_it_is_the_only_folder():
    assert Exclusions([".*"], 1).covers_source("./.env", is_folder=False)
    assert Exclusions([".*"], 2).covers_source("./.git", is_folder=True)
    assert not Exclusions([".*"], 2).covers_source(".", is_folder=True)
    assert not Exclusions([".*"], 1).covers_source("./.config", is_folder=True)


def test_an_etag_fits_its_content_and_none_that_differs_in_a_byte(monkeypatch):
    monkeypatch.setattr(etags, "MIB", 3)
    random = Random(0)
    for _ in range(200):
        data = random.randbytes(random.randint(1, 200))
        part_bytes = 3 * random.choice([5, 7, 8, 16])
        parts = [data[start : start + part_bytes] for start in range(0, len(data), part_bytes)]
        digests = b"".join(hashlib.md5(part).digest() for part in parts)
        changed = bytearray(data)
        changed[random.randrange(len(data))] ^= random.randint(1, 255)
        for etag in (
            blake3(data).hexdigest(),
            unquoted_s3_etag(blake3(data).hexdigest()),
            hashlib.md5(data).hexdigest(),
            f"{hashlib.md5(digests).hexdigest()}-{len(parts)}",
        ):
            for content in (data, bytes(changed), data + b"\0"):
                assert etags.has_etag([content].copy, len(data), etag, 21) == (content == data)
    assert not any(etags.has_etag(list, 0, etag, None) for etag in ("", "x", "0" * 32 + "-0"))


def test_a_cursor_finds_keys_in_any_order_and_sorted_ones_with_each_page_once():
    random = Random(0)
    keys = sorted({"".join(random.choices("a./é😀", k=random.randint(1, 4))) for _ in range(400)})
    stored = sorted(random.sample(keys, 100))
    requests = []

    def fetch_page(start_after):
        requests.append(start_after)
        rest = [key for key in stored if key > start_after]
        return build(
            FilePageJson,
            objects=[{"key": k} for k in rest[:10]],
            next=rest[9] if rest[10:] else None,
        )

    cursor = ListingCursor(fetch_page)
    assert [key for key in keys if cursor.find_file(key)] == stored
    assert len(requests) == 10
    for key in random.sample(keys, len(keys)):
        assert bool(cursor.find_file(key)) == (key in stored)


class Gauge:
    """Holds threads until `count` of them are in flight, and records the most that ever were."""

    def __init__(self, count):
        self._barrier = Barrier(count, timeout=60)
        self._lock = Lock()
        self._running = self.peak = 0

    def hold(self):
        with self._lock:
            self._running += 1
            self.peak = max(self.peak, self._running)
        self._barrier.wait()
        with self._lock:
            self._running -= 1


def make_open_window(jobs):
    client = SimpleNamespace(timing=FakeTime().timing)
    window = FileWindow(client, jobs)
    window.run(range(jobs), lambda _: True, lambda _: 0)
    return client, window


@pytest.mark.parametrize(
    ("jobs", "size", "peak"),
    [(32, 4096, 32), (2, 0, 2), (32, 10**9, LARGE_FILES_MAX), (32, None, LARGE_FILES_MAX)],
)
def test_many_small_files_are_in_flight_but_few_large_ones(jobs, size, peak):
    gauge = Gauge(peak)
    make_open_window(jobs)[1].run(range(96), lambda _: gauge.hold(), lambda _: size)
    assert gauge.peak == peak


def test_a_low_limit_on_open_files_reduces_the_files_in_flight(monkeypatch):
    monkeypatch.setattr("resource.getrlimit", lambda _: (64, 64))
    gauge = Gauge(8)
    make_open_window(32)[1].run(range(96), lambda _: gauge.hold(), lambda _: 0)
    assert gauge.peak == 8


def test_after_a_backoff_even_the_retries_take_turns():
    client, window = make_open_window(32)
    first_attempts, retries = Gauge(32), Gauge(WINDOW_MIN)

    def process(number):
        first_attempts.hold()
        for _ in range(3):
            client.timing.sleep(1)
        retries.hold()

    timing = client.timing
    window.run(range(32), process, lambda _: 0)
    assert (retries.peak, client.timing) == (WINDOW_MIN, timing)


@pytest.mark.parametrize("source_count", [1, 2])
@pytest.mark.parametrize("folder", ["./site/logs", StoredPath("box", "app/logs/")])
def test_a_pattern_may_begin_in_the_path_of_the_source(folder, source_count):
    for pattern in ("logs/*.gz", "log*/a.gz", "**/logs/*.gz"):
        assert Exclusions([pattern], source_count).covers(folder, "a.gz")
        assert not Exclusions([pattern], source_count).covers(folder, "b")
    assert not Exclusions(["/logs/*.gz", "other/*.gz"], source_count).covers(folder, "a.gz")
    assert Exclusions(["logs/*"], source_count).covers(folder, "b") == (source_count > 1)


def test_a_local_path_matches_in_any_spelling(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "link").symlink_to(tmp_path)
    spellings = ("./site", f"{tmp_path}/site", f"{tmp_path}/link/site", f"../{tmp_path.name}/site")
    for excluded in spellings:
        exclusions = Exclusions([f"{excluded}/.env"], 1)
        for source in spellings:
            assert exclusions.covers(source, ".env")
            assert exclusions.covers_source(f"{source}/.env", is_folder=False)
        assert not exclusions.covers("./other", ".env")
