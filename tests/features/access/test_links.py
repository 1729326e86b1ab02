"""Links to files: their options, foreign parameters, and how browsers may open them."""

import base64
import json
import re
from urllib.parse import unquote

import pytest

from tests.support.cluster import API_PORT
from tests.support.linked_store import FILES, OWNER, LinkedStore
from tests.support.s3 import MIB
from tests.support.signing import Signer

PUBLIC_FILE = "/v1/buckets/public/objects/a"
BROWSER = "Mozilla/5.0"
NAVIGATION = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"


@pytest.fixture(scope="module")
def store() -> LinkedStore:
    return LinkedStore()


@pytest.mark.parametrize(
    "name",
    [
        'a"; filename="b.exe',
        "a\r\nSet-Cookie: b=c",
        "Отчёт 报告 تقرير.pdf",
        "../..\\a+b%0A&c=<script>",
        pytest.param("🙂" * 255, id="longest"),
    ],
)
def test_a_download_name_stays_text(store, name):
    answer = store.visit("GET", store.link(download_name=name))
    pattern = r"""attachment; filename="[\w .+-]+"; filename\*=UTF-8''([\w%.-]+)"""
    match = re.fullmatch(pattern, answer.headers["content-disposition"], re.ASCII)
    assert (unquote(match[1]), answer.body) == (name, b"old")
    assert "set-cookie" not in answer.headers


def test_a_download_name_replaces_only_the_stored_one_also_of_an_old_version(store):
    store.s3("PUT", "/versions", token=OWNER)
    store.succeed("bucket set versions --versioning on")
    headers = {"Content_Disposition": "inline", "Cache_Control": "private"}
    version = store.s3("PUT", "/versions/a", b"1", OWNER, **headers).headers["x-amz-version-id"]
    store.s3("PUT", "/versions/a", b"2", OWNER)
    answer = store.visit("GET", store.link(bucket="versions", version=version, download_name="ä b"))
    assert (answer.body, answer.headers["cache-control"]) == (b"1", "private")
    disposition = answer.headers["content-disposition"]
    assert disposition == "attachment; filename=\"_ b\"; filename*=UTF-8''%C3%A4%20b"


@pytest.mark.parametrize("dot", ["%2E", "."])
def test_a_link_works_if_the_client_unescapes_its_dots(store, dot):
    for method, body in (("PUT", dot.encode()), ("GET", b"")):
        link = store.link("a//b.txt", method=method)
        assert "a%2F%2Fb%2Etxt" in link
        answer = store.visit(method, link.replace("%2E", dot), body)
        assert answer.status == 200
    assert answer.body == dot.encode()


@pytest.mark.parametrize("method", ["GET", "PUT"])
def test_no_parameter_of_a_link_can_be_changed_removed_or_added(store, method):
    store.visit("PUT", store.link("signed", method="PUT"), b"old")
    version = store.visit("GET", store.link("signed")).headers["x-dynamo-version"]
    options = {
        "GET": {"download_name": "a.txt", "version": version},
        "PUT": {"content_type": "text/plain", "max_bytes": 5},
    }
    link = store.link("signed", method=method, **options[method])
    path, query = link.split("?")
    parameters = query.split("&")
    assert len(parameters) == 8
    for parameter in parameters:
        others = [other for other in parameters if other != parameter]
        changed = parameter[:-1] + ("2" if parameter.endswith("1") else "1")
        for forged in (others, [*others, changed], [*parameters, changed]):
            answer = store.visit(method, f"{path}?{'&'.join(forged)}")
            assert answer.status == 403, forged
    assert store.visit(method, f"{link}&utm_source=a").status == 403
    assert store.stored("signed").body == b"old"
    assert store.visit(method, link).status == 200


@pytest.mark.parametrize("is_chunked", [False, True])
@pytest.mark.parametrize("limit", [0, 10, MIB])
def test_an_upload_link_limits_the_size(store, limit, is_chunked):
    link = store.link("sized", method="PUT", max_bytes=limit)

    def upload(body):
        if not is_chunked:
            return store.visit("PUT", link, body)
        head = f"PUT {link} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n"
        chunks = [b"%x\r\n%b\r\n" % (len(piece), piece) for piece in (body[:5], body[5:]) if piece]
        return store.send(head.encode() + b"".join(chunks) + b"0\r\n\r\n", port=API_PORT)

    assert upload(b"a" * limit).status == 200
    refusal = upload(b"b" * (limit + 1))
    assert refusal.status == 413
    assert f"{limit} bytes this URL accepts" in refusal.body.decode()
    assert store.stored("sized").body == b"a" * limit


def test_a_declared_size_is_refused_before_the_body_is_sent(store):
    link = store.link("sized", method="PUT", max_bytes="1MB")
    head = f"PUT {link} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000001\r\n\r\n"
    assert store.send(head.encode(), port=API_PORT).status == 413


def test_an_upload_link_fixes_the_type(store):
    link = store.link("typed", method="PUT", content_type="text/plain")
    for wrong_type in ("text/html", "text/plain, text/html", "text/plain2"):
        assert store.visit("PUT", link, b"x", Content_Type=wrong_type).status == 415
    assert store.stored("typed").status == 404


@pytest.mark.parametrize(
    ("signed_type", "sent_type", "stored_type"),
    [
        ("text/plain", "", "text/plain"),
        ("text/plain", "text/plain ;a=b;, text/html", "text/plain"),
        ("text/plain", "Text/Plain;charset=UTF-8", "text/plain; charset=UTF-8"),
        ("text/plain", 'text/plain; a=b; Charset="utf-8"; c=d', "text/plain; charset=utf-8"),
        ("text/plain", "text/plain; charset=a,text/html", "text/plain"),
        ("text/plain;charset=ascii", "text/plain; charset=utf-7", "text/plain;charset=ascii"),
        ("", "", "application/octet-stream"),
    ],
)
def test_the_holder_of_a_link_may_add_only_a_charset(store, signed_type, sent_type, stored_type):
    link = store.link("with-charset", method="PUT", content_type=signed_type)
    assert store.visit("PUT", link, b"x", Content_Type=sent_type).status == 200
    assert store.stored("with-charset").headers["content-type"] == stored_type
    assert store.visit("PUT", link, b"x", Content_Type="text/html").status == 415


@pytest.mark.parametrize(
    ("limits", "is_signed", "is_stored"),
    [
        ({}, False, True),
        ({"max_bytes": "9"}, True, True),
        ({"max_bytes": "9"}, False, False),
        ({"content_type": "image/png"}, False, False),
    ],
)
def test_a_link_with_a_limit_stores_only_signed_headers(store, limits, is_signed, is_stored):
    names = ("cache-control", "expires", "x-dynamo-meta-reviewed")
    names += ("content-disposition", "content-encoding", "content-language")
    headers = dict.fromkeys(names, "chosen")
    now = store.cluster.nodes["n1"].kernel.coordinator.wall_ms() / 1000
    signer = Signer(*OWNER.split("."), "localhost")
    link = signer.link("PUT", f"{FILES}/served", now, headers if is_signed else {}, limits)
    assert store.visit("PUT", link, b"x", Content_Type="image/png", **headers).status == 200
    stored = store.visit("GET", store.link("served")).headers
    assert stored["content-type"] == "image/png"
    assert set(map(stored.get, names)) == {"chosen" if is_stored else None}


@pytest.mark.parametrize("limit", [{"max_bytes": 0}, {"content_type": "image/png"}])
def test_a_link_does_not_lose_its_limits_on_another_route_or_port(store, limit):
    assert store.rest("PUT", "/v1/buckets/v1", {}, OWNER).status < 300
    link = store.link("elsewhere", method="PUT", **limit)
    for route in ("uploads", "parts", "tags"):
        assert store.visit("PUT", link.replace("objects", route), b"x").status == 403
    assert store.visit("PUT", link, X_Amz_Copy_Source="box/a").status == 403
    for target in (link, link.replace("buckets", "%62uckets")):
        for headers in ({}, dict.fromkeys(limit, "1")):
            assert store.ask("PUT", target, b"x", headers).status == 421
    assert store.s3("GET", "/v1", token=OWNER).texts("Contents/Key") == []
    assert store.stored("elsewhere").status == 404


@pytest.mark.parametrize(
    ("public_url", "origin"),
    [
        ("HTTPS://Files.localhost:443/", "https://files.localhost"),
        ("http://files.localhost:443", "http://files.localhost:443"),
        ("http://[::1]:80", "http://[::1]"),
    ],
)
def test_a_link_is_signed_for_its_public_address(store, public_url, origin):
    target = store.link(public_url=public_url).removeprefix(origin)
    assert target.startswith(FILES)
    assert store.visit("GET", target, Host=origin.split("//")[1]).body == b"old"
    assert store.visit("GET", target).status == 403


@pytest.mark.parametrize(
    ("method", "field", "values"),
    [
        ("GET", "public_url", ["", "a.b", "ftp://a", "http://a/b", "http://a@b", "http://a:65536"]),
        ("GET", "download_name", ["", "a\0", "a" * 256]),
        ("GET", "max_bytes", [0]),
        ("GET", "content_type", ["image/png"]),
        ("PUT", "download_name", ["a"]),
        ("PUT", "max_bytes", [-1, 10**18]),
        (
            "PUT",
            "content_type",
            ["png", "image/*", "a/b,c/d", "a/b;\r\nc: d", "a/" + "b" * 254],
        ),
    ],
)
def test_a_link_that_could_not_work_is_not_created(store, method, field, values):
    for value in values:
        answer = store.request_link(method=method, **{field: value})
        assert answer.status == 400, value
        assert field in json.loads(answer.body)["detail"]


def test_a_public_download_ignores_foreign_parameters(store):
    for query in ("utm_source=a&fbclid=b", "v=1&v=2", "12345", "%ff=%ff%00", "w=200&r=1"):
        assert store.visit("GET", f"{PUBLIC_FILE}?{query}").body == b"old"
        assert store.visit("GET", f"{FILES}/a?{query}").status == 403
    for query in ("r=x", "versionId=1", "download_name=a.exe", "X-Amz-Expires=1"):
        assert store.visit("GET", f"{PUBLIC_FILE}?{query}").status == 400
    assert store.visit("GET", "/v1/buckets/public/objects/?prefx=a").status == 400


def test_a_program_still_learns_of_a_misspelled_parameter(store):
    target = f"{PUBLIC_FILE}?qourum=strict"
    password = "Basic " + base64.b64encode(b"owner:the-secret").decode()
    assert (
        store.visit("GET", target, Authorization=f"Bearer {OWNER}", User_Agent=BROWSER).status
        == 400
    )
    assert store.visit("GET", target, Authorization=password).status == 400
    assert store.visit("GET", target, Authorization=password, User_Agent=BROWSER).status == 200


def test_links_of_a_store_without_keys():
    store = LinkedStore("open")
    assert store.visit("GET", f"{FILES}/a?qourum=strict").status == 400
    assert store.visit("GET", f"{FILES}/a?ref=a", User_Agent=BROWSER).body == b"old"
    assert store.visit("GET", f"{FILES}/a?utm_source=a&fbclid=b").body == b"old"
    assert "content-disposition" in store.visit("GET", store.link(download_name="a")).headers
    assert store.visit("PUT", store.link(method="PUT", max_bytes=1), b"ab").status == 413
    assert store.visit("PUT", f"{FILES}/a?max_bytes=x").status == 400
    assert "Anyone can remove" in store.succeed("link box/a --upload --max 1kB").stderr


def test_the_command_passes_the_options_on(store):
    line = "link box/a --upload --max 2kB --content-type image/png --public-url https://a.example"
    url = store.succeed(line, key=OWNER).stdout
    assert url.startswith(f"https://a.example{FILES}/a?content_type=image%2Fpng&max_bytes=2000&")
    assert "?download_name=b&" in store.succeed("link box/a --download-name b", key=OWNER).stdout
    for options in ("--max 1kB", "--content-type a/b", "--upload --download-name b"):
        assert store.dynamo(f"link box/a {options}", key=OWNER).exit_code == 2


@pytest.mark.parametrize(
    ("policy", "content_types"),
    [
        (
            "script-src 'none'; form-action 'none'",
            ["video/mp4", "Audio/X-WAV", "video/webm;codecs=vp8,opus", "application/pdf"],
        ),
        (
            "sandbox",
            ["", "image/svg+xml", "video/a+xml", "video/mp4,text/html", "audio/a;b, text/html"],
        ),
    ],
)
def test_only_players_and_viewers_leave_the_sandbox(store, policy, content_types):
    for content_type in content_types:
        store.s3("PUT", "/public/media", b"x", OWNER, Content_Type=content_type)
        for answer in (
            store.visit("GET", "/v1/buckets/public/objects/media"),
            store.visit("GET", "/file/public/media"),
            store.ask("GET", "/public/media"),
        ):
            assert answer.headers["content-security-policy"] == policy, content_type
        as_page = store.s3("GET", "/public/media?response-content-type=text/html", token=OWNER)
        assert as_page.headers["content-security-policy"] == "sandbox"


def test_a_public_address_that_the_node_refuses_gets_a_warning(store):
    assert b"warning" not in store.request_link(public_url="https://files.localhost").body
    result = store.succeed("link box/a --public-url https://files.example.com", key=OWNER)
    assert result.stdout.startswith("https://files.example.com/")
    assert "`advertise.names`" in result.stderr


def test_a_browser_gets_a_page_for_a_bad_link_and_a_program_the_error(store):
    expired = store.link(seconds=1)
    store.cluster.pass_time(3)
    for link, status, title in (
        (expired, 403, "This link has expired"),
        (store.link()[:-90], 403, "This link does not work"),
        (f"{FILES}/a", 403, "This link does not work"),
        (store.link("<b>absent"), 404, "This file was not found"),
    ):
        page = store.visit("GET", link, Accept=NAVIGATION)
        assert (page.status, page.headers["content-type"]) == (status, "text/html; charset=utf-8")
        assert f"<h1>{title}</h1>" in page.body.decode()
        assert b"<b>" not in page.body
        java = "text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2"
        for accept in ("*/*", "text/html, application/json", java):
            answer = store.visit("GET", link, Accept=accept, User_Agent=BROWSER)
            assert json.loads(answer.body)["status"] == status


@pytest.mark.parametrize("access", ["keys", "open"])
@pytest.mark.parametrize("options", [{}, {"download_name": "cart.txt"}])
def test_a_link_serves_the_newest_sibling(access: str, options: dict[str, str]) -> None:
    store, path = LinkedStore(access), "/v1/buckets/carts/objects/a"
    owner = {"Authorization": f"Bearer {OWNER}"}
    store.visit("PUT", "/v1/buckets/carts", **owner)
    empty = store.visit("GET", path, **owner).headers["x-dynamo-context"]
    for content in (b"older", b"newer"):
        store.visit("PUT", path, content, X_Dynamo_Context=empty, **owner)
    link = store.link(bucket="carts", **options)
    download = store.visit("GET", link)
    assert (download.status, download.body) == (200, b"newer")
    assert download.headers["x-dynamo-siblings"] == "2"
    assert store.visit("GET", link, Range="bytes=0-2").body == b"new"
    # A signature covers the method.
    assert store.visit("HEAD", link).status == (200 if access == "open" else 403)
    assert store.visit("GET", path, **owner).status == 409
    # Whoever saw only one sibling must not replace the other.
    seen = download.headers["x-dynamo-context"]
    store.visit("PUT", path, b"edited", X_Dynamo_Context=seen, **owner)
    assert store.visit("GET", path, **owner).status == 409
