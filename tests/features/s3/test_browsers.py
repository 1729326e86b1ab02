"""What browsers and their caches rely on: `Vary`, and the redirect of a form."""

from urllib.parse import parse_qs, unquote, urlsplit

import pytest
from hypothesis import given
from hypothesis import strategies as st
from urllib3 import encode_multipart_formdata

from dynamo.features.s3.form_redirect import build_redirect_url
from tests.support.s3 import BUCKET, S3Cluster

PAGE = "https://app.example"
VARY = "Origin, Access-Control-Request-Headers, Access-Control-Request-Method"


def test_every_response_varies_by_origin_while_a_bucket_has_cors_rules(s3: S3Cluster) -> None:
    s3.make_bucket("pages")
    etag = s3.put("a", bucket="pages").headers["etag"]
    rule = f"<AllowedOrigin>{PAGE}</AllowedOrigin><AllowedMethod>GET</AllowedMethod>"
    rules = f"<CORSConfiguration><CORSRule>{rule}</CORSRule></CORSConfiguration>".encode()
    for change, body, expected in (("PUT", rules, VARY), ("DELETE", b"", None)):
        assert s3.ask(change, "/pages?cors", body).status < 300
        for origin in ({}, {"Origin": PAGE}, {"Origin": "https://other.example"}):
            for method, path, headers in [
                ("GET", "/a", {}),
                ("GET", "/a", {"If-None-Match": etag}),
                ("HEAD", "/absent", {}),
                ("GET", "?max-keys=x", {}),
                ("GET", "?prefix=%00", {}),
                ("GET", "/" + "a" * 1100, {}),
                ("POST", "/a", {}),
                ("OPTIONS", "/a", {"Access-Control-Request-Method": "GET"}),
            ]:
                answer = s3.ask(method, f"/pages{path}", headers=headers | origin)
                assert answer.headers.get("vary") == expected, (method, path, origin)
                if expected and method == "GET" and PAGE in origin.values():
                    assert answer.headers["access-control-allow-origin"] == PAGE, path


def test_a_form_redirects_with_the_name_of_its_file(s3: S3Cluster) -> None:
    name = "my nötes #1 & 100%+.txt"
    redirect = PAGE + "/done?name=${filename}"
    body, content_type = encode_multipart_formdata(
        {"key": "${filename}", "success_action_redirect": redirect, "file": (name, b"x")}
    )
    answer = s3.ask("POST", f"/{BUCKET}", body, {"Content-Type": content_type})
    query = parse_qs(urlsplit(answer.headers["location"]).query)
    assert (answer.status, query["name"], query["key"]) == (303, [name], [name])


@pytest.mark.long
@given(st.text(min_size=1))
def test_any_name_stays_text_in_a_redirect(name: str) -> None:
    url = build_redirect_url(PAGE + "/${filename}?n=${filename}#${filename}", name, {"k": "v"})
    assert url is not None
    assert all("!" <= char <= "~" for char in url)
    parts = urlsplit(url)
    assert (unquote(parts.path), unquote(parts.fragment)) == (f"/{name}", name)
    assert parse_qs(parts.query) == {"n": [name], "k": ["v"]}


@pytest.mark.parametrize(
    ("template", "url"),
    [
        ("https://a/b c/ü%20", "https://a/b%20c/%C3%BC%20?k=v"),
        ("https://a/#top", "https://a/?k=v#top"),
        ("https://a/#/done", "https://a/#/done?k=v"),
        ("https://a${filename}@b/", None),
        ("https://a/\r\nb: c", None),
        ("https://[a/", None),
        ("/done", None),
    ],
)
def test_a_redirect_keeps_the_structure_of_its_url(template: str, url: str | None) -> None:
    assert build_redirect_url(template, "?", {"k": "v"}) == url
