"""Every read shows all siblings that its context covers."""

from email import message_from_bytes

import pytest

from tests.rest.conftest import three_nodes
from tests.rest.test_forms import post, send_file
from tests.support.http import Client
from tests.support.rest import RestCluster

FILE = "/v1/buckets/b/objects/f"
MIXED = {"Accept": "multipart/mixed"}
ORDER = "name bucket context file"


@pytest.mark.parametrize("name", ["f", "a/../b ?#%é"])
def test_the_read_form_lists_each_sibling_with_a_url(
    client: Client, cluster: RestCluster, name: str
) -> None:
    cluster.file(name, b"eggs")
    assert "siblings" not in post(client, "/read/file/", name=name, bucket="b").json()
    cluster.file(name, b"tea")
    read = post(client, "/read/file/", name=name, bucket="b").json()
    assert [client.ask("GET", each["url"]).body for each in read["siblings"]] == [b"tea", b"eggs"]
    send_file(client, "/update/file/", b"eggs,tea", ORDER, name=name, context=read["context"])
    assert cluster.content(name) == [b"eggs,tea"]


@three_nodes
@pytest.mark.parametrize(("node", "kept"), [("n1", [b"tea", b"eggs"]), ("n2", [b"eggs"])])
def test_the_context_of_a_download_spares_the_siblings_that_it_does_not_show(
    client: Client, cluster: RestCluster, node: str, kept: list[bytes]
) -> None:
    cluster.file("f", b"eggs")
    cluster.file("f", b"tea", at=node)
    read = client.ask("GET", "/file/b/f")
    context = read.headers["x-dynamo-context"]
    send_file(client, "/update/file/", read.body + b",rice", ORDER, context=context)
    assert cluster.content("f") == [b"tea,rice", *kept]


@three_nodes
@pytest.mark.parametrize("path", [FILE, "/file/b/f"])
def test_one_multipart_response_has_all_siblings(
    client: Client, cluster: RestCluster, path: str
) -> None:
    bodies = [b"", b"\r\n--\r\n", bytes(range(256)) * 5000, b"last"]
    ids = [cluster.file("f", body, content_type="text/csv").id for body in bodies]
    response = client.ask("GET", path, b"", MIXED)
    assert (response.status, response.headers["vary"]) == (300, "Accept")
    head = f"Content-Type: {response.headers['content-type']}\r\n\r\n".encode()
    message = message_from_bytes(head + response.body)
    parts = list(message.walk())[:0:-1]
    assert not message.defects
    assert [part.get_payload(decode=True) for part in parts] == bodies
    assert [part["X-Dynamo-Version"] for part in parts] == ids
    assert {part["Content-Type"] for part in parts} == {"text/csv"}
    assert client.ask("HEAD", path, b"", MIXED).headers["content-length"] == str(len(response.body))

    client.ask("PUT", FILE, b"merged", {"X-Dynamo-Context": response.headers["x-dynamo-context"]})
    merged = client.ask("GET", path, b"", MIXED)
    assert (merged.status, merged.body) == (200, b"merged")


@pytest.mark.parametrize(
    ("accept", "kind"),
    [
        ("*/*", "application/problem+json"),
        ("multipart/mixed;q=0", "application/problem+json"),
        ("application/json, multipart/mixed;q=0.5", "application/problem+json"),
        (';;,q=,"', "application/problem+json"),
        ("Multipart/Mixed, */*;q=0.1", "multipart/mixed"),
    ],
)
def test_accept_selects_the_format(
    client: Client, cluster: RestCluster, accept: str, kind: str
) -> None:
    cluster.file("f", b"a")
    cluster.file("f", b"b")
    assert client.ask("GET", FILE, b"", {"Accept": accept}).headers["content-type"].startswith(kind)
