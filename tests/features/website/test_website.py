"""A bucket as a web site: what visitors get, and what stays closed to them."""

import json
from urllib.parse import urljoin, urlsplit

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.api.settings import Redirect, RedirectRule
from dynamo.features.website.rules import RequestUrl, redirect_location
from tests.support.s3 import ADMIN, API_PORT, Answer, S3Cluster, request_of
from tests.support.signing import Signer

PAGES = "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>"
ERROR = "<ErrorDocument><Key>404.html</Key></ErrorDocument>"
LARGE = b"<p>" * 30_000


def rule(condition: str, redirect: str) -> str:
    when = condition and f"<Condition>{condition}</Condition>"
    return f"<RoutingRule>{when}<Redirect>{redirect}</Redirect></RoutingRule>"


def configuration(inner: str) -> bytes:
    return f"<WebsiteConfiguration>{inner}</WebsiteConfiguration>".encode()


class Site:
    """A bucket of a cluster that asks for keys. Its folder `private/` is not public."""

    def __init__(self, s3: S3Cluster, name: str, inner: str = PAGES + ERROR) -> None:
        self.s3, self.name = s3, name
        key = s3.make_key(name)
        self._signer = Signer(key["id"], key["secret"], "localhost")
        assert self.own("PUT", "").status == 200
        anybody = {"Principal": "*", "Action": "s3:GetObject"}
        statements = [
            {**anybody, "Effect": "Allow", "Resource": f"arn:aws:s3:::{name}/*"},
            {**anybody, "Effect": "Deny", "Resource": f"arn:aws:s3:::{name}/private/*"},
        ]
        policy = json.dumps({"Version": "2012-10-17", "Statement": statements}).encode()
        assert self.own("PUT", "?policy=", policy).status == 204
        assert self.own("PUT", "?website=", configuration(inner)).status == 200
        for page in ("index.html", "docs/index.html", "private/index.html"):
            self.own("PUT", f"/{page}", page.encode(), {"content-type": "text/html"})
        self.own("PUT", "/404.html", LARGE, {"content-type": "text/html"})

    def own(self, method: str, path: str, body: bytes = b"", headers=None) -> Answer:
        path, now = f"/{self.name}{path}", self.s3.cluster.wall_ms() / 1000
        signed = self._signer.headers(method, path, body, headers, now=now)
        return self.s3.ask(method, path, body, signed)

    def visit(self, path: str, method: str = "GET", **headers: str) -> Answer:
        return self.s3.ask(method, path, headers={"Host": f"{self.name}.localhost", **headers})

    def sent_to(self, path: str) -> tuple[int, str]:
        answer = self.visit(path)
        return answer.status, answer.headers["location"]


@pytest.fixture(scope="module")
def s3() -> S3Cluster:
    return S3Cluster(1, access="keys", cluster={"admin_token": ADMIN})


@pytest.fixture(scope="module")
def site(s3: S3Cluster) -> Site:
    return Site(s3, "site")


def test_a_folder_shows_its_index_page_and_runs_its_scripts(site: Site) -> None:
    for path, page in (("/", b"index.html"), ("/docs/?utm=1", b"docs/index.html")):
        answer = site.visit(path)
        assert (answer.status, answer.body) == (200, page)
        assert "content-security-policy" not in answer.headers
    assert site.visit("/docs/", **{"If-None-Match": answer.headers["etag"]}).status == 304
    assert site.visit("/", Range="bytes=0-4").body == b"index"
    assert site.sent_to("/docs?page=2") == (302, "/docs/?page=2")


def test_the_error_page_comes_whole_with_the_status_of_the_error(site: Site) -> None:
    unchanged = {"If-Modified-Since": "Fri, 01 Jan 2100 00:00:00 GMT", "Range": "bytes=0-1"}
    for path, status in (("/gone", 404), ("/gone/", 404), ("/" + "x" * 2000, 404), ("/%00", 404)):
        answer = site.visit(path, **unchanged)
        assert (answer.status, answer.body) == (status, LARGE)
    assert site.visit("/gone", "HEAD").status == 404
    assert site.visit("/%ff").status == 400


def test_a_visitor_does_not_learn_which_private_files_exist(site: Site) -> None:
    for path in ("/private/", "/private/index.html", "/private/none"):
        assert site.visit(path).status == 403
    assert site.visit("/private").status == site.visit("/other").status == 404


def test_a_private_error_page_is_not_shown(s3: S3Cluster) -> None:
    closed = Site(s3, "closed", PAGES + ERROR.replace("404.html", "private/index.html"))
    answer = closed.visit("/<script>")
    assert (answer.status, answer.headers["content-type"]) == (404, "text/html; charset=utf-8")
    assert b"private" not in answer.body
    assert b"script" not in answer.body


def test_clients_of_s3_still_get_s3_at_the_host_of_the_site(site: Site) -> None:
    assert site.visit("/?list-type=2").error == (403, "AccessDenied")
    assert site.visit("/gone", **{"amz-sdk-request": "attempt=1"}).error == (403, "AccessDenied")
    assert site.visit("/?prefix=a", Accept="text/html").body == b"index.html"
    assert site.s3.ask("GET", "/site/docs/").error == (403, "AccessDenied")


def test_rules_and_objects_redirect_visitors(s3: S3Cluster) -> None:
    rules = (
        rule("<KeyPrefixEquals>old/</KeyPrefixEquals>", "<ReplaceKeyPrefixWith/>"),
        rule(
            "<HttpErrorCodeReturnedEquals>404</HttpErrorCodeReturnedEquals>",
            "<HostName>app.example</HostName><HttpRedirectCode>307</HttpRedirectCode>"
            "<Protocol>https</Protocol><ReplaceKeyPrefixWith>#/</ReplaceKeyPrefixWith>",
        ),
    )
    inner = f"{PAGES}<RoutingRules>{''.join(rules)}</RoutingRules>"
    moving = Site(s3, "moving", inner)
    assert inner.replace("With/>", "With></ReplaceKeyPrefixWith>") in str(
        moving.own("GET", "?website=").body
    )
    assert moving.sent_to("/old/a%20b?c") == (301, "/a%20b?c")
    assert moving.sent_to("/new") == (307, "https://app.example/#/new")
    assert moving.visit("/docs/").status == 200
    header = "x-amz-website-redirect-location"
    assert moving.own("PUT", "/link", headers={header: "/docs/"}).status == 200
    assert moving.sent_to("/link") == (301, "/docs/")
    assert moving.own("HEAD", "/link").headers[header] == "/docs/"
    bad = moving.own("PUT", "/link", headers={header: "javascript:alert(1)"})
    assert bad.error == (400, "InvalidRedirectLocation")


def test_a_bucket_that_is_named_like_a_domain_serves_only_its_site_there(s3: S3Cluster) -> None:
    everything = "<RedirectAllRequestsTo><HostName>example.org</HostName></RedirectAllRequestsTo>"
    domain = Site(s3, "www.example.org", everything)
    answer = domain.visit("/a?b", Host="WWW.example.org:9001")
    assert (answer.status, answer.headers["location"]) == (301, "http://example.org/a?b")
    assert domain.visit("/site/index.html", "PUT", Host="www.example.org").status == 421
    assert domain.own("DELETE", "?website=").status == 204
    assert domain.own("GET", "?website=").error == (404, "NoSuchWebsiteConfiguration")
    assert domain.visit("/site/index.html", Host="www.example.org").status == 421


@pytest.mark.parametrize("host", ["www.example.net", "www.example.net.localhost"])
def test_a_site_works_behind_a_cdn_or_a_password_proxy(host: str) -> None:
    s3 = S3Cluster(1, access="keys", cluster={"admin_token": ADMIN})
    site = Site(s3, "www.example.net", PAGES + ERROR.replace("404", "/404"))
    for added in (
        {"X-Amz-Cf-Id": "abc"},
        {"Authorization": "Basic c3RhZmY6cHJldmlldw=="},
        {"Authorization": "Bearer token.of.the.proxy"},
        {"Authorization": "Negotiate abc"},
    ):
        assert site.visit("/", Host=host, **added).body == b"index.html"
        assert site.visit("/private/", Host=host, **added).status == 403
    for path in ("/?location=x", "/index.html?prefix=a", "/?Expires=1&Signature=s&Key-Pair-Id=k"):
        assert site.visit(path, Host=host).body == b"index.html"
    assert site.visit("/gone", Host=host).body == LARGE
    allowed = "<AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod>"
    cors = f"<CORSConfiguration><CORSRule>{allowed}</CORSRule></CORSConfiguration>"
    site.own("PUT", "?cors=", cors.encode())
    asked = {"Host": host, "Origin": "https://app.example", "Access-Control-Request-Method": "GET"}
    assert site.visit("/a", "OPTIONS", **asked).headers["access-control-allow-origin"] == "*"
    for path, method in (("/", "GET"), ("/gone", "GET"), ("/%ff", "GET"), ("/", "OPTIONS")):
        assert site.visit(path, method, Host=host).headers["vary"].startswith("Origin, ")


def test_a_valid_key_gets_s3_except_on_a_custom_domain(s3: S3Cluster) -> None:
    site, key = Site(s3, "keys.example"), s3.make_key("reader")
    login = f"Bearer {key['id']}.{key['secret']}"
    assert site.visit("/", Authorization=login).error == (403, "AccessDenied")
    assert site.visit("/", Host=site.name, Authorization=login).body == b"index.html"


def test_a_site_cannot_take_the_name_of_the_node(site: Site) -> None:
    Site(site.s3, "localhost")
    assert site.s3.ask("GET", "/site/docs/index.html").body == b"docs/index.html"


@pytest.mark.parametrize(
    "inner",
    [
        "",
        PAGES.replace("index", "a/index"),
        PAGES + "<RedirectAllRequestsTo><HostName>a</HostName></RedirectAllRequestsTo>",
        "<RedirectAllRequestsTo><HostName>a&#10;b</HostName></RedirectAllRequestsTo>",
        f"{PAGES}<RoutingRules>{rule('', '')}</RoutingRules>",
        f"{PAGES}<RoutingRules>{rule('', '<Protocol>ftp</Protocol>')}</RoutingRules>",
        f"{PAGES}<RoutingRules>{rule('', '<ReplaceKeyWith/>') * 51}</RoutingRules>",
    ],
    ids=range(7),
)
def test_a_configuration_that_cannot_work_is_rejected(site: Site, inner: str) -> None:
    assert site.own("PUT", "?website=", configuration(inner)).status == 400
    assert site.visit("/").status == 200


def test_the_settings_of_v1_change_the_pages_and_keep_the_rules(s3: S3Cluster) -> None:
    old = rule("<KeyPrefixEquals>old</KeyPrefixEquals>", "<ReplaceKeyWith>new</ReplaceKeyWith>")
    both = Site(s3, "both", f"{PAGES}<RoutingRules>{old}</RoutingRules>")
    admin, path = {"Authorization": f"Bearer {ADMIN}"}, "/v1/buckets/both/settings"
    body = b'{"website": {"error": "index.html"}}'
    assert s3.ask("PUT", path, body, admin, port=API_PORT).status == 200
    assert both.visit("/gone").body == b"index.html"
    assert both.sent_to("/older") == (301, "/new")
    assert s3.ask("PUT", path, b'{"website": null}', admin, port=API_PORT).status == 200
    assert both.visit("/gone").error == (403, "AccessDenied")


def test_in_an_open_cluster_the_scripts_of_a_site_cannot_copy_from_other_buckets() -> None:
    s3 = S3Cluster(1)
    for name in ("site", "other"):
        s3.make_bucket(name)
    s3.put("secret", bucket="other")
    copy = {"Host": "site.localhost", "x-amz-copy-source": "/other/secret"}
    page = {"Origin": "http://site.localhost", "Sec-Fetch-Site": "same-origin"}
    assert s3.ask("PUT", "/stolen", headers=copy | page).error == (403, "AccessDenied")
    assert s3.ask("PUT", "/copied", headers=copy).status == 200


_PATHS = st.text("/\\.a@:?#%\r\n\t é", max_size=8)


@given(key=_PATHS, query=_PATHS, prefix=st.sampled_from([None, "", "/", "new/"]))
def test_a_visitor_cannot_make_a_redirect_lead_to_another_host(key, query, prefix) -> None:
    asked = RequestUrl("https", "site.example", key, query)
    for to in (Redirect(prefix=prefix), Redirect("site.example", prefix=prefix)):
        location = redirect_location(RedirectRule(to), asked)
        assert location.isascii()
        assert location.isprintable()
        whole = urljoin("https://site.example/", location.replace("\\", "/"))
        assert urlsplit(whole).netloc == "site.example"


@pytest.mark.parametrize(
    ("host", "path"), [("ends.localhost", "/private/"), ("localhost", "/ends/private/index.html")]
)
def test_a_private_file_stays_closed_if_its_bucket_is_deleted_during_the_read(
    host: str, path: str
) -> None:
    s3 = S3Cluster(3, access="keys", cluster={"admin_token": ADMIN})
    Site(s3, "ends")
    for other in ("n2", "n3"):
        s3.cluster.link("n1", other).delay = 0.3
    got = s3.begin_sending(request_of("GET", path, b"", {"Host": host}))
    s3.cluster.pass_time(0.1)
    admin = {"Authorization": f"Bearer {ADMIN}"}
    assert (
        s3.ask(
            "DELETE", "/v1/buckets/ends?recursive=true", headers=admin, at="n2", port=API_PORT
        ).status
        == 204
    )
    s3.cluster.until(lambda: bool(got), "the visitor has an answer")
    assert got[0].status == 404
