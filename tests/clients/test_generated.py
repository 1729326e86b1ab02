"""A client that openapi-python-client makes from `/openapi.json` can call every operation."""

import importlib
from collections.abc import Iterator
from io import BytesIO
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import pytest

from tests.clients.generated_client import GeneratedClient
from tests.clients.s3_server import run, wait_for
from tests.support import scripted_operations
from tests.support.processes import ROOT, Cluster
from tests.support.sites import Site
from tests.support.transcripts import find_differences, make_script, read_sections

STEPS = read_sections(ROOT / "docs/reference/api.md")["Generating a client"]


@pytest.fixture(scope="module")
def generated(
    authority: Any, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[tuple[str, str]]:
    """Run the commands of docs/reference/api.md. Return the node's URL and their output."""
    folder: Path = tmp_path_factory.mktemp("generated")
    cluster = Cluster(folder, ["n1"], seeds=[])
    try:
        wait_for(cluster.start())
        assert wait_for(cluster.ask("n1", "PUT", "/v1/buckets/photos")).status == 201
        script = make_script(STEPS).replace("localhost:8001", f"127.0.0.1:{cluster['n1'].api}")
        with pytest.MonkeyPatch.context() as patch:
            printed = run("bash", "-c", f"exec 2>&1; {script}", cwd=folder)
            patch.syspath_prepend(folder)
            yield cluster["n1"].url, printed
    finally:
        wait_for(cluster.close())


def test_the_commands_of_the_page_work_without_a_warning(generated: tuple[str, str]) -> None:
    assert find_differences(STEPS, generated[1]) == []
    assert "WARNING" not in generated[1]


def test_the_client_uses_the_forms_and_v1(generated: tuple[str, str]) -> None:
    made, models, types = (
        importlib.import_module(f"dynamo_api{part}") for part in ("", ".models", ".types")
    )

    def call(operation: str, *arguments: str, **options: Any) -> Any:
        module = importlib.import_module(f"dynamo_api.api.{operation}")
        return module.sync(*arguments, client=made.Client(generated[0]), **options)

    name, content = "ä b/c+d%.bin", bytes(range(256)) * 1000
    form = models.CreateForm(name, "photos", types.File(BytesIO(content), "file"))
    assert call("forms.create_file", body=form).vector_clocks["n1"]["n1"] >= 1
    assert call("files.get_object", "photos", name).payload.read() == content
    listed = call("files.list_objects", "photos", prefix="ä")
    assert [(each.key, each.size) for each in listed.objects] == [(name, len(content))]
    assert call("files.delete_object", "photos", name) is None
    assert call("files.get_object", "photos", name).code == "no_such_file"
    assert [member.name for member in call("cluster.get_cluster").members] == ["n1"]


BUCKET = "photos"
NAME = "ä b/c+d%.txt"


def use_forms(client: GeneratedClient) -> None:
    form = {"bucket": "forms", "name": NAME}
    client.call("create_bucket", body={"name": "forms"})
    client.call("create_file", body={**form, "file": b"one"})
    context = client.call("read_file", body=form).context
    client.call("update_file", body={**form, "file": b"two", "context": context})
    assert client.call("download_file", "forms", NAME).payload.read() == b"two"
    client.call("download_file_by_head", "forms", NAME)
    client.call("delete_file", body=form)
    client.call("remove_bucket", body={"name": "forms"})


def use_files(client: GeneratedClient) -> None:
    client.call("put_bucket", BUCKET, body={"conflicts": "latest", "quorum": "strict"})
    client.call("change_bucket", BUCKET, body={"max_bytes": 10**9})
    client.call("change_settings", BUCKET, body={"versioning": "on"})
    client.call("set_code", BUCKET, body={"code": "2+1", "force": True})
    client.call("put_object", BUCKET, NAME, body=b"one", w=3, timeout=5.0, keep_attributes=False)
    client.call("delete_object", BUCKET, NAME)
    client.call("list_deleted", BUCKET)
    client.call("restore", BUCKET, body={"key": NAME})
    assert client.call("get_object", BUCKET, NAME).payload.read() == b"one"
    client.call("put_tags", BUCKET, NAME, body={"tags": {"color": "red"}})
    assert client.call("get_tags", BUCKET, NAME).tags["color"] == "red"
    archive = client.call("zip_files", BUCKET, body={"names": f'["{NAME}"]'})
    assert ZipFile(archive.payload).read(f"{BUCKET}/{NAME}") == b"one"
    client.call("create_link", body={"bucket": BUCKET, "key": NAME})
    assert client.call("delete_objects", BUCKET, body={"keys": ["none"]}).deleted == ["none"]


def transfer_files(client: GeneratedClient) -> None:
    file = BUCKET, "large"
    client.call("delete_upload", *file, upload=client.call("create_upload", *file).upload)
    upload = client.call("create_upload", *file).upload
    client.call("put_part", *file, upload=upload, part=1, body=b"part")
    parts = client.call("list_parts", *file, upload=upload).to_dict()
    client.call("complete_upload", *file, upload=upload, body=parts)
    client.call("copy_file", BUCKET, "copy", body={"bucket": BUCKET, "key": "large"})
    client.call("move_file", BUCKET, "moved", body={"bucket": BUCKET, "key": "copy"})
    version = client.call("put_stream", BUCKET, "moved", body=b"stream").id
    client.call("delete_version", BUCKET, "moved", version=version)
    assert client.call("get_object", BUCKET, "moved").payload.read() == b"part"


def add_integrations(client: GeneratedClient, url: str) -> str:
    """Add a webhook and a mirror that send to `url`, and return the mirror's id."""
    for kind in ("webhook", "remote"):
        client.call(f"put_{kind}", "mock", body={"url": url})
        client.call(f"post_{kind}", body={"url": url})
    client.call("add_webhook_rule", BUCKET, body={"webhook": "mock", "prefix": "none/"})
    mirror_id: str = client.call("add_mirror", BUCKET, body={"remote": "mock"}).id
    client.call("resume_mirror", BUCKET, mirror_id)
    client.call("verify_mirror", BUCKET, mirror_id)
    return mirror_id


def manage_keys(client: GeneratedClient) -> None:
    key_id = client.call("create_key", body={"name": "reader"}).id
    client.call("give_right", BUCKET, key_id, body={"right": "read"})
    client.call("give_right_in_all", key_id, body={"right": "read"})
    client.call("take_rights", BUCKET, key_id)
    for operation in ("take_rights_in_all", "remove_key_policy", "rotate_key", "revoke_key"):
        client.call(operation, key_id)


def operate(client: GeneratedClient) -> None:
    for operation in ("pause_task", "resume_task", "hurry_task"):
        client.call(operation, "scrub")
    client.call("get_status_by_post")
    client.call("get_file_states", body={"ids": []})
    client.call("record_backup", body={"time_ms": 1})
    client.call("pause_rebuilds", body={"seconds": 60})
    client.call("hold_for_snapshots", body={"seconds": 60})
    assert client.call("release_snapshot_hold").was_active
    client.call("get_console_file", "style.css")
    client.call("get_events", past=5)
    client.call("plan_change", join="new")
    client.call("drop_former_ca")


def clean_up(client: GeneratedClient, mirror_id: str) -> None:
    client.call("remove_mirror", BUCKET, mirror_id)
    client.call("remove_webhook_rules", BUCKET, "mock")
    client.call("delete_remote", "mock")
    client.call("delete_webhook", "mock")
    for operation in ("undelete_bucket", "purge_bucket"):
        client.call("delete_bucket", BUCKET, recursive=True)
        client.call("list_deleted_buckets")
        client.call(operation, BUCKET)
    client.call("leave_cluster", body={"force": True})
    client.call("replace_token", body={"token": scripted_operations.SECRET[::-1]})


@pytest.mark.usefixtures("generated")
def test_every_operation_succeeds(tmp_path_factory: pytest.TempPathFactory) -> None:
    site = scripted_operations.make_site(tmp_path_factory.mktemp("data"))
    administrator = GeneratedClient(site)
    scripted_operations.back_up_and_restore(administrator.send)
    scripted_operations.migrate(administrator.send)
    scripted_operations.sign_in(administrator.send, site)
    scripted_operations.administer(administrator.send, site, tmp_path_factory.mktemp("disk"))

    site = scripted_operations.make_site(tmp_path_factory.mktemp("data"))
    merging_client = GeneratedClient(site)
    scripted_operations.merge_store(merging_client.send, site)
    administrator.called |= merging_client.called

    site = scripted_operations.make_site(tmp_path_factory.mktemp("data"))
    client = GeneratedClient(site)
    scripted_operations.export_set_aside(client.send, site)
    scripted_operations.settle_merge_conflict(client.send, site)
    scripted_operations.lock_file(client.send, site)
    use_forms(client)
    use_files(client)
    transfer_files(client)
    mirror_id = add_integrations(client, Site(site, 2).url)
    manage_keys(client)
    operate(client)
    for name, operation in client.operations.items():
        if operation.method in ("GET", "HEAD") and name not in {*client.called, "preview_merge"}:
            client.call(name, *(BUCKET, NAME)[: operation.path.count("{")])
    clean_up(client, mirror_id)
    assert client.called | administrator.called == set(client.operations), "Call it in this test."
