"""What excuses the parts that remain of a multipart upload, and what does not."""

from collections.abc import Callable
from contextlib import nullcontext
from random import Random

import attrs
import pytest

from dynamo.text.xml_tree import parse_xml_tree
from sim.clients.http_client import request_bytes
from sim.combined.ledger import WRITE_META, Write
from sim.combined.plan import CHUNK_BYTES
from tests.mutants.operator_scripts import PLAIN
from tests.mutants.patch import Edit, Mutant, applied
from tests.sim.manual_run import ManualRun
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]

PARTS_STAY = Mutant(
    "parts-stay",
    "The completion of an upload deletes none of its parts.",
    ("I31",),
    (Edit("dynamo.features.s3.multipart.stored_parts:delete_parts", "delete, keys", "delete, ()"),),
)


def upload_part(manual: ManualRun) -> tuple[Write, Callable[[], object]]:
    """Begin an upload through n1. Return its write, and a function that completes it."""
    body = Random(1).randbytes(2 * CHUNK_BYTES)
    write = manual.ledger.add_write(manual.ledger.add_file(PLAIN), body)

    def send(method, query, body=b"", headers=()):
        request = request_bytes(method, f"/{write.file}?{query}".encode(), headers, body)
        response = manual.world.schedule.wait(manual.cluster.send("n1", request))
        assert response.status == 200
        return response

    meta = (f"x-amz-meta-{WRITE_META}".encode(), b"%d" % write.number)
    upload_id = parse_xml_tree(send(b"POST", "uploads", headers=[meta]).body).findtext("UploadId")
    etag = send(b"PUT", f"uploadId={upload_id}&partNumber=1", body).etag
    part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    completion = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"
    return write, lambda: send(b"POST", f"uploadId={upload_id}", completion.encode())


@pytest.mark.parametrize("is_deleted", [False, True])
def test_only_the_loss_of_its_tombstones_excuses_a_part_on_a_node_that_was_down(is_deleted):
    manual = ManualRun(3)
    _, complete = upload_part(manual)
    manual.world.run_for(1)
    manual.cluster.powered_off.add("n3")
    manual.cluster.kill("n3")
    with nullcontext() if is_deleted else applied(PARTS_STAY):
        complete()
        manual.world.run_for(2)
    manual.checks.read_drives()
    for host in ("n1", "n2"):
        manual.cluster.powered_off.add(host)
        manual.cluster.kill(host)
    for host in ("n1", "n2"):
        with manual.cluster.destroying([host]):
            manual.cluster.drives[host].wipe()
    assert bool(manual.checks.revived_part_chunks) == is_deleted


@pytest.mark.parametrize("has_restore", [False, True])
def test_only_a_restore_excuses_the_parts_of_a_completed_upload(has_restore):
    """The product deletes no part here, so the parts outlast their upload in both cases."""
    manual = ManualRun(1)
    write, complete = upload_part(manual)
    with applied(PARTS_STAY):
        complete()
        manual.world.run_for(2)
    if has_restore:
        manual.take_step("snapshot")
        manual.take_step("restore")
        manual.world.run_for(15)
    manual.delete(write)
    manual.check_space(write)
    assert manual.list_violations() == ([] if has_restore else ["I31"])
    assert manual.checks.excused["restored parts"] == has_restore


@pytest.mark.parametrize("w", [1, 2])
def test_nothing_excuses_a_part_that_the_delete_of_a_completion_misses(w):
    """Known fault: with R + W <= N and siblings, a delete may not read the replica of a part."""
    manual = ManualRun(3, attrs.evolve(PLAIN, w=w, has_siblings=True))
    cluster = manual.cluster
    write, complete = upload_part(manual)
    manual.world.run_for(1)
    uploads = parse_xml_tree(cluster.request("n1", "GET", "/plain?uploads").body)
    path = f"/{write.file}?uploadId={uploads.findtext('Upload/UploadId')}&partNumber=1"
    full_drives = [cluster.drives[host] for host in ("n1", "n2")[w - 1 :]]
    for drive in full_drives:
        drive.full = True
    request = request_bytes(b"PUT", path.encode(), [], write.body)
    assert manual.world.schedule.wait(cluster.send("n3", request)).status == 200
    cluster.powered_off.add("n3")
    cluster.kill("n3")
    for drive in full_drives:
        drive.full = False
    complete()
    cluster.powered_off.clear()
    manual.world.run_for(15)
    manual.delete(write)
    manual.check_space(write)
    assert manual.list_violations() == (["I31"] if w == 1 else [])
