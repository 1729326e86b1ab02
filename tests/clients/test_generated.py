"""A client that openapi-python-client makes from `/openapi.json` stores and reads files."""

from __future__ import annotations

import importlib
from collections.abc import Iterator
from io import BytesIO
from pathlib import Path
from typing import Any

import pytest

from tests.clients.s3_server import run, wait_for
from tests.support.processes import ROOT, Cluster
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
        importlib.import_module(f"dynamo_client{part}") for part in ("", ".models", ".types")
    )

    def call(operation: str, *arguments: str, **options: Any) -> Any:
        module = importlib.import_module(f"dynamo_client.api.{operation}")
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
