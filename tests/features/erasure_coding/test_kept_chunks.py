"""A member that loses only its database reuses the fragments on its disk."""

import pytest

from dynamo.features.erasure_coding import reader, stripes
from dynamo.kernel.storage.disk.chunks import digest_of
from sim.world.chunk_notes import SimChunkNotes
from tests.features.erasure_coding.cluster import CodedCluster, content
from tests.support.cluster_node import Drive

SIZES = (150, 800, 950, 3050)
"""Files with and without a split last stripe."""


class ClusterWithSsds(CodedCluster):
    def start(self, name, *seeds, drive=None, wipe=False, **settings):
        if name not in self.nodes:
            drive = Drive(notes=SimChunkNotes())
        elif wipe:
            old = self.nodes[name].drive
            drive = Drive(chunks=old.chunks, notes=old.notes)
        return super().start(name, *seeds, drive=drive, **settings)

    def replace_ssd(self, name: str) -> None:
        self.replace_disks(name)
        self.nodes[name].chunks.needs_audit = True

    def take_notes(self, name: str) -> None:
        kept = self.nodes[name].erasure_coding.builder.stripes.kept
        while self.run(kept.step()):
            pass


@pytest.fixture
def fetched(monkeypatch) -> list[bytes]:
    """The chunks that a build has had to compute or to read from a peer."""
    chunks = []
    compute, read = stripes.compute_reply, vars(reader.FragmentReader)["_read_chunk"]

    def record_computation(op, inputs):
        chunks.append(digest_of((reply := compute(op, inputs)).data))
        return reply

    def record_read(self, digest, *arguments):
        chunks.append(digest)
        return read(self, digest, *arguments)

    monkeypatch.setattr(stripes, "compute_reply", record_computation)
    monkeypatch.setattr(reader.FragmentReader, "_read_chunk", record_read)
    return chunks


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("index", [0, 3, 4, 5])
@pytest.mark.parametrize("is_audited", [False, True])
def test_a_fragment_is_recovered_without_a_transfer(fetched, size, index, is_audited) -> None:
    cluster = ClusterWithSsds()
    cluster.store(body=content(size))
    name = cluster.holders()[index]
    before = cluster.fragments(name)
    cluster.replace_ssd(name)
    chunks = cluster.nodes[name].chunks
    for digest in list(chunks.stored) if is_audited else ():
        chunks.set_aside(digest)
    cluster.take_notes(name)
    fetched.clear()
    cluster.work()
    assert (cluster.fragments(name), fetched, chunks.aside) == (before, [], {})
    others = [holder for holder in cluster.holders() if holder != name]
    assert cluster.read_without(others[:2]) == [content(size)]


@pytest.mark.parametrize("index", [1, 4])
def test_only_a_corrupt_chunk_is_rebuilt(fetched, index) -> None:
    cluster = ClusterWithSsds()
    cluster.store(body=content(3050))
    name = cluster.holders()[index]
    intact = dict(cluster.nodes[name].drive.chunks)
    cluster.nodes[name].rot(corrupt := cluster.fragments(name)[0].own_chunks[1])
    cluster.replace_ssd(name)
    fetched.clear()
    cluster.work()
    assert (fetched, cluster.nodes[name].drive.chunks) == ([corrupt], intact)


def test_notes_are_added_for_older_fragments_and_go_with_their_chunks() -> None:
    cluster = ClusterWithSsds()
    cluster.store()
    name = cluster.holders()[4]
    notes = cluster.nodes[name].drive.notes.files
    written = dict(notes)
    notes.clear()
    cluster.take_notes(name)
    assert (len(notes), notes) == (1, written)
    cluster.replace_ssd(name)
    cluster.nodes[name].drive.chunks.clear()
    cluster.take_notes(name)
    assert notes == {}


def test_a_failed_build_erases_no_chunk_before_the_audit() -> None:
    cluster = ClusterWithSsds()
    cluster.store(body=content(3050))
    name = cluster.holders()[0]
    before = dict(cluster.nodes[name].drive.chunks)
    cluster.replace_ssd(name)
    cluster.wait(cluster.nodes[name].records.discard_chunks(list(before)))
    assert cluster.nodes[name].drive.chunks == before
