"""Listings compare stored rows and decode few of them, and still equal a merge of all records."""

from functools import reduce
from itertools import count as numbers
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from dynamo.kernel.coordinator import listing, merged_scan, node_scan
from dynamo.kernel.model.dead_keys import DeadRule
from dynamo.kernel.model.formats.versions import is_delete_marker, version_id_of
from dynamo.kernel.model.record import EMPTY, Record, make_draft
from dynamo.kernel.replica import dead_range_search, page_reader, scanning
from dynamo.kernel.storage import row_codec
from dynamo.kernel.storage.records import row_keys
from dynamo.kernel.storage.records.record_reader import SCANNED_ROW_BYTES_MAX
from dynamo.kernel.wire.peer_messages import FindDeadRange, Scan
from tests.kernel.coordinator.test_dead_ranges import (
    MARKER,
    populated,
    version_key,
)
from tests.kernel.coordinator.test_folders import FILE, TOMBSTONE, most_scans, store
from tests.kernel.coordinator.test_listing import oracle, page
from tests.kernel.wire.test_codec import RECORDS
from tests.support.cluster import TestCluster
from tests.support.random_seeds import limit_seeds
from tests.support.versioned_bucket import VersionedBucket

CODEC = row_codec.RECORD_ROWS["records"]
KEYS = [f"{number:03}" for number in range(600)]


def bucket_id_of(cluster):
    return cluster.nodes["n1"].buckets.get("b").bucket_id


class DivergedBucket:
    """Each write is on two owners or all three. `records` is the merge of all nodes' records."""

    def __init__(self, rng, is_versioned):
        self.rng = rng
        self.is_latest = is_versioned or rng.random() < 0.5
        conflicts = "latest" if self.is_latest else "siblings"
        self.cluster = cluster = TestCluster(rng.choice((3, 3, 5)), conflicts=conflicts)
        self.versions = VersionedBucket(cluster) if is_versioned else None
        cluster.pass_time(1)
        self.disorder = rng.choice((0.01, 0.05, 0.5))
        self.usual_versions = rng.choice((1, 2))
        self.stamps = numbers(1)
        self.hint_holder = rng.choice([*cluster.names, None])
        """Its rows stay intact, because no node that awaits its hints counts without it."""
        keys = [key for file in self._draw_files() for key in self._draw_record_keys(file)]
        for key in keys:
            self._write_history(key)
        self.records = {key: self._merge_all_nodes(key) for key in sorted(keys, key=str.encode)}
        for key in keys:
            name = rng.choice(cluster.ranking(key)[:3])
            row = row_keys.row_key(bucket_id_of(cluster), key.encode())
            data = cluster.nodes[name].engine.view().get("records", row)
            if data and name != self.hint_holder and self._is_unusual():
                cluster.nodes[name].damage(key, at=rng.randrange(len(data)))

    def _is_unusual(self):
        return self.rng.random() < self.disorder

    def _draw_files(self):
        suffixes = ("/a", "/b/c", "é", "l" * 480)
        for key in KEYS[:200]:
            yield key
            yield from [key + suffix for suffix in suffixes if self._is_unusual() and key < "040"]

    def _draw_record_keys(self, file):
        if self.versions is None:
            return [file]
        count = self.rng.choice((2, 3, 7)) if self._is_unusual() else self.usual_versions
        stamps = [10**6 + n for n in range(count)]
        return [version_key(file, stamp) for stamp in stamps] + [file] * self._is_unusual()

    def _write_history(self, key):
        """Write a file, and perhaps replace it, delete it, or add a concurrent version."""
        rng = self.rng
        record = EMPTY
        for actor in "abc"[: rng.choice((2, 3)) if self._is_unusual() else 1]:
            stamp = next(self.stamps)
            body = rng.randbytes(rng.choice((0, 9, 300, 4100)))
            meta = {"note": "x" * SCANNED_ROW_BYTES_MAX} if self._is_unusual() else {}
            etag = f"{stamp:032x}"
            draft = make_draft(write=b"%d" % stamp, size=len(body), etag=etag, body=body, meta=meta)
            if self._is_unusual():
                draft = rng.choice((None, MARKER.versions[0] if self.versions else None))
            base = rng.choice((record, EMPTY))
            record = base.put(draft, actor=actor, stamp=stamp, latest=self.is_latest)
            if record.has_history():
                self._replicate(key, record)

    def _replicate(self, key, record):
        cluster = self.cluster
        owners = self.rng.sample(list(cluster.ranking(key)[:3]), 3)
        merge = bucket_id_of(cluster), key.encode(), record
        for name in owners[:2] if self._is_unusual() else owners:
            records = cluster.nodes[name].records
            if name == self.hint_holder != owners[2] and self._is_unusual():
                # A fallback that has become an owner.
                cluster.wait(records.store_fallback(owners[2], *merge, latest=self.is_latest))
            else:
                cluster.wait(records.merge(*merge, latest=self.is_latest))

    def _merge_all_nodes(self, key):
        nodes = self.cluster.nodes.values()
        copies = [node.records.read(bucket_id_of(self.cluster), key.encode()) for node in nodes]
        return reduce(lambda one, other: one.merge(other, latest=self.is_latest), copies)

    def live_versions(self):
        """Return (file, version id, siblings) in the order of a listing. `null` is the oldest."""
        entries = [
            (key.partition("\0")[0], version_id_of(key), record.siblings())
            for key, record in self.records.items()
            if record.siblings()
        ]
        return sorted(entries, key=lambda entry: (entry[0].encode(), entry[1]))


def list_pages(cluster, at, limit, **query):
    files, folders, after = [], [], ""
    while after is not None:
        result = page(cluster, at, start_after=after, limit=limit, **query)
        files += [(each.key, each.etag, each.size, each.versions) for each in result.objects]
        folders += result.prefixes
        after = result.next
        assert after is None or len(result.objects) + len(result.prefixes) == limit
    return files, folders


@pytest.mark.parametrize("is_versioned", [False, True])
@pytest.mark.parametrize("seed", limit_seeds(range(60), in_ci=8))
@pytest.mark.long
def test_a_listing_equals_the_merge_of_all_records(seed, is_versioned, monkeypatch):
    rng = Random(seed)
    if seed % 2:
        monkeypatch.setattr(page_reader, "ROWS_AT_ONCE", rng.choice((2, 3, 8)))
        monkeypatch.setattr(page_reader, "ROWS_PER_STEP", rng.choice((1, 20)))
        monkeypatch.setattr(page_reader, "SCAN_BYTES", rng.choice((2000, 20_000)))
        monkeypatch.setattr(node_scan, "FETCH_KEYS", rng.choice((2, 40)))
    bucket = DivergedBucket(rng, is_versioned)
    versions = bucket.live_versions()
    current = {file: siblings for file, _, siblings in reversed(versions)}
    live_files = {file for file, siblings in current.items() if not is_delete_marker(siblings[0])}
    for prefix, delimiter, limit in (("", "", 1000), ("", "/", 70), ("0", "/b", 45)):
        at = rng.choice(bucket.cluster.names)
        keys, folders = oracle(live_files, prefix, delimiter)
        files = [(k, current[k][0].etag, current[k][0].size, len(current[k])) for k in keys]
        query = {"prefix": prefix, "delimiter": delimiter}
        assert list_pages(bucket.cluster, at, limit, **query) == (files, folders)
    if bucket.versions is not None:
        listed_versions = bucket.versions.page(1000).versions
        assert [(each.key, each.id, each.version) for each in listed_versions] == [
            (file, version_id, siblings[0].strip()) for file, version_id, siblings in versions
        ]


@given(RECORDS, st.sampled_from([row_codec.ROW_FORMAT, row_codec.PACKED_FORMAT]))
def test_a_scanned_row_decodes_to_the_stripped_record(record, row_format):
    data = CODEC.encode(b"row", record, row_format)
    assert CODEC.are_intact([(b"row", data)])
    assert not CODEC.are_intact([(b"row", data), (b"other row", data)])
    assert row_codec.decode_scanned(data) == CODEC.decode(b"row", data).strip()
    assert row_codec.decode_scanned(b"\x7f" + data[1:]) is None


@given(
    RECORDS,
    st.one_of(st.text(max_size=4), st.binary(max_size=32).map(bytes.hex)),
    st.sampled_from([row_codec.ROW_FORMAT, row_codec.APART_FORMAT, row_codec.PACKED_FORMAT]),
)
def test_a_listed_row_has_the_fields_of_its_record(record, etag, row_format):
    record = Record(record.context, tuple(replace(v, etag=etag) for v in record.versions))
    data = CODEC.encode(b"row", record, row_format)
    for row in (data, record):
        listed = row_codec.decode_listed(row)
        assert (listed is not None) == (len(record.versions) == 1 and bool(record.context))
        if listed is not None:
            (version,) = record.versions
            unpacked = replace(listed[0], etag=listed[1], actor=version.actor, body=version.body)
            assert unpacked == version
    for unknown_row in (b"\x7f" + data[1:], data[:-1], b""):
        assert row_codec.decode_listed(unknown_row) is None


@pytest.mark.parametrize("size", [3, 8])
@pytest.mark.parametrize("stamp", [0, 5], ids=["unversioned", "versioned"])
def test_a_listed_record_is_decoded_about_once(size, stamp, monkeypatch):
    cluster = TestCluster(size)
    if stamp:
        VersionedBucket(cluster)
        cluster.pass_time(1)
    store(cluster, [version_key(key, stamp) for key in KEYS], FILE)
    decoded_rows = []
    decode_record = row_codec.decode_record_payload

    def decode(row):
        decoded_rows.append(row)
        return decode_record(row)

    monkeypatch.setattr(row_codec, "decode_record_payload", decode)
    assert [each.key for each in page(cluster, "n1").objects] == KEYS
    assert len(KEYS) <= len(decoded_rows) < 1.1 * len(KEYS) + size * 40


def make_versioned_cluster():
    cluster = TestCluster(3, conflicts="latest")
    VersionedBucket(cluster)
    cluster.pass_time(1)
    return cluster


@pytest.mark.parametrize("stamps", [(), (5, 6), (0, 5)], ids=["unversioned", "two", "over null"])
def test_ordinary_files_are_listed_in_runs(stamps, monkeypatch):
    cluster = make_versioned_cluster() if stamps else TestCluster(3)
    store(cluster, [version_key(key, s) for key in KEYS[:300] for s in stamps or [0]], FILE)
    steps = []
    take_next = merged_scan.MergedScan.next
    monkeypatch.setattr(merged_scan.MergedScan, "next", lambda s: steps.append(s) or take_next(s))
    assert [each.key for each in page(cluster, "n1").objects] == KEYS[:300]
    assert len(steps) < 100


@pytest.mark.parametrize("is_versioned", [False, True])
def test_runs_change_no_page(is_versioned, monkeypatch):
    rng = Random(0)
    cluster = make_versioned_cluster() if is_versioned else TestCluster(3)
    for file in [key + rng.choice(["", "", "", "", "/a", "é"]) for key in KEYS[:150]]:
        keys = [version_key(file, stamp) for stamp in (0, 4, 6)] + [f"{file}\0part"]
        for key in rng.sample(keys, rng.randint(1, 3)) if is_versioned else [file]:
            etag = rng.randbytes(16).hex()
            draft = make_draft(write=b"w", size=1, etag=etag, body=bytes(rng.choice((1, 4100))))
            draft = rng.choice([draft] * 8 + [None, MARKER.versions[0]])
            stamp = rng.randint(3, 7)  # A null version may be newer than the others.
            store(cluster, [key], EMPTY.put(draft, actor="a", stamp=stamp, latest=True))

    def read_pages():
        return [page(cluster, "n1", limit=n, delimiter=d) for n in (9, 1000) for d in ("", "/")]

    monkeypatch.setattr(listing, "RUN_PAUSE_FILES", 0)
    pages = read_pages()
    monkeypatch.setattr(merged_scan.MergedScan, "peek_agreed", lambda _: ())
    assert read_pages() == pages


@pytest.mark.parametrize(("versions", "gaps", "rows_max"), [(2, 0, 80), (4, 0, 160), (9, 40, 95)])
def test_only_many_old_versions_become_a_gap(versions, gaps, rows_max):
    cluster = make_versioned_cluster()
    keys = [version_key(key, 5 + number) for key in KEYS[:40] for number in range(versions)]
    store(cluster, keys, FILE, "n1")
    op = Scan(bucket_id_of(cluster), b"", b"", 1001, page=1001)
    reply = cluster.wait(cluster.nodes["n1"].local.call(op))
    assert (len(reply.gaps), reply.done) == (gaps, True)
    assert len(reply.rows) <= rows_max


def test_a_scan_that_ends_early_asks_for_all_remaining_files(monkeypatch):
    monkeypatch.setattr(scanning, "SCAN_LIMIT", 130)
    monkeypatch.setattr(node_scan, "FETCH_KEYS", 4)
    cluster = make_versioned_cluster()
    store(cluster, [version_key(key, stamp) for key in KEYS[:120] for stamp in (5, 6)], FILE)
    assert (len(page(cluster, "n1", limit=100).objects), most_scans(cluster)) == (100, 2)


@pytest.mark.parametrize("period", [2, 7, 50])
def test_a_page_among_tombstones_takes_one_round(period):
    cluster = TestCluster(3)
    store(cluster, KEYS, FILE)
    store(cluster, KEYS[3::period], TOMBSTONE)
    assert (len(page(cluster, "n1", limit=250).objects), most_scans(cluster)) == (250, 1)


def test_a_corrupt_row_is_reported_although_it_is_not_decoded(monkeypatch):
    cluster = TestCluster(3)
    store(cluster, KEYS, FILE)
    records = cluster.nodes["n1"].records
    cluster.nodes["n1"].damage("300")
    reported_keys = []
    monkeypatch.setattr(
        type(records), "request_repair", lambda *call: reported_keys.append(call[2])
    )
    reply = cluster.wait(
        cluster.nodes["n1"].local.call(Scan(bucket_id_of(cluster), b"", b"", 1000, page=1000))
    )
    assert (reply.corrupt, reported_keys) == ((b"300",), [b"300"])
    assert dict(reply.rows)[b"300"] == EMPTY


def test_a_row_with_a_valid_checksum_that_does_not_decode_is_read_from_other_replicas():
    cluster = TestCluster(3)
    store(cluster, KEYS, FILE)
    for key in ("000", "300"):
        row = row_keys.row_key(bucket_id_of(cluster), key.encode())
        data = row_codec.RowSeal("records").seal(row, b"\xc1")
        cluster.nodes["n1"].engine.tables["records"].set(row, data)
    assert [(each.key, each.is_readable) for each in page(cluster, "n1").objects] == [
        (key, True) for key in KEYS
    ]


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("damaged_key", [b"500x", b"00"])
def test_a_damaged_key_hides_no_files_that_follow_its_row(size, damaged_key):
    cluster = TestCluster(size)
    store(cluster, KEYS[:300], FILE)
    table = cluster.nodes["n1"].engine.tables["records"]
    damaged_row = bucket_id_of(cluster) + damaged_key
    for index in range(20, 90):
        row = table.keys[index]
        table.keys[index] = damaged_row
        table.values[damaged_row] = table.values[row]
        keys = [each.key for each in page(cluster, "n1").objects]
        assert keys == sorted(set(keys))
        assert set(KEYS[index + 1 if size == 1 else 0 : 300]) <= set(keys) <= set(KEYS)
        table.keys[index] = row


def test_a_replica_serves_other_requests_between_the_steps_of_a_scan(monkeypatch):
    monkeypatch.setattr(page_reader, "ROWS_PER_STEP", 100)
    cluster = TestCluster(3)
    store(cluster, KEYS, FILE)
    node = cluster.nodes["n1"]
    scan = node.local.call(Scan(bucket_id_of(cluster), b"", b"", 1000))
    assert not scan.called
    node.engine.tables["records"].set(bucket_id_of(cluster) + b"599", None)
    assert [key.decode() for key, _ in cluster.wait(scan).rows] == KEYS[:-1]


def test_reads_of_versioned_files_do_not_share_a_batch_with_listings():
    listing = Scan(b"bucket", b"", b"", 1000)
    assert replace(listing, file=True).select_lane() is not listing.select_lane()


def test_a_file_written_between_the_steps_of_a_search_is_not_cached_as_dead(monkeypatch):
    monkeypatch.setattr(dead_range_search, "SEARCH_S", 100.0)
    cluster = populated("tombstone")
    node = cluster.nodes["n1"]
    node.records.preloader.seconds = numbers(0.0, 0.01).__next__
    pauses = []

    def write_behind_search(clock):
        pauses.append(clock)
        return node.records.merge(bucket_id_of(cluster), b"t/old/000x", FILE)

    monkeypatch.setattr(dead_range_search, "yield_to_reactor", write_behind_search)
    op = FindDeadRange(bucket_id_of(cluster), b"t/", b"u", DeadRule.TOMBSTONE, False)
    assert cluster.wait(node.local.call(op)).last > b"t/old/119"
    assert len(pauses) > 1
    assert cluster.wait(node.local.call(op)).last < b"t/old/000x"


def test_a_search_on_a_slow_disk_reads_each_record_once(monkeypatch):
    cluster = populated("tombstone")
    node = cluster.nodes["n1"]
    monkeypatch.setattr(type(node.records.preloader), "is_needed", True)
    monkeypatch.setattr(dead_range_search, "BATCH_KEYS", 1000)
    scan = type(node.records).scan
    keys = []

    def counted_scan(*args):
        for key, record in scan(*args):
            keys.append(key)
            yield key, record

    monkeypatch.setattr(type(node.records), "scan", counted_scan)
    op = FindDeadRange(bucket_id_of(cluster), b"t/", b"u", DeadRule.TOMBSTONE, False)
    reply = cluster.wait(node.local.call(op))
    assert reply.done
    assert reply.last > b"t/old/119"
    assert len(keys) == len(set(keys)) >= 120
    keys.clear()
    assert cluster.wait(node.local.call(op)) == reply
    assert len(keys) <= 1


@pytest.mark.parametrize("rule", [DeadRule.TOMBSTONE, DeadRule.ONLY_MARKERS])
@pytest.mark.parametrize("key", [b"t/a", b"t/old/060x"])
def test_a_file_written_while_a_thread_searches_is_not_skipped(monkeypatch, rule, key):
    cluster = populated("tombstone")
    node = cluster.nodes["n1"]
    preloader = node.records.preloader
    monkeypatch.setattr(type(preloader), "is_needed", True)
    run = preloader.run

    def read_then_write(read):
        preloader.run = run
        result = read()
        return node.records.merge(bucket_id_of(cluster), key, FILE).addCallback(lambda _: result)

    preloader.run = read_then_write
    op = FindDeadRange(bucket_id_of(cluster), b"t/", b"u", rule, False)
    for _ in range(2):  # The second search uses the cache.
        assert cluster.wait(node.local.call(op)).last < key
