"""Serves the web console from `static/`, with scripts bundled and all files compressed."""

import gzip
from collections.abc import Iterable, Mapping
from functools import cache
from importlib import resources
from importlib.resources.abc import Traversable

import attrs
from blake3 import blake3

from dynamo.api import node as api
from dynamo.features.console.scripts import bundle_scripts
from dynamo.http.errors import JSON, HttpResponse, NoSuchRoute, NotForS3, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import ResponseSpec, describe, documented
from dynamo.http.site import ApiRoutes
from dynamo.kernel.interfaces import ClusterView
from dynamo.ops.cluster.routing_api import read_cluster_id
from dynamo.rest.conditional_requests import is_not_modified
from dynamo.rest.parameters import ETAG_HEADER, IF_NONE_MATCH_HEADER, NOT_MODIFIED
from dynamo.rest.serving import serve

TYPES = {
    "html": b"text/html; charset=utf-8",
    "css": b"text/css; charset=utf-8",
    "js": b"text/javascript; charset=utf-8",
    "svg": b"image/svg+xml",
}
DOCUMENTS = (".html", ".svg")
"""The file types that a browser renders as documents, which need a Content-Security-Policy."""

POLICY = (
    b"default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob:; "
    b"media-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; "
    b"frame-src 'self' blob:; frame-ancestors 'none'"
)


_HTML_TYPE = "text/html"
_VARY_HEADER = (b"Vary", b"Accept")
_CONSOLE_REDIRECT = ResponseSpec(None, "The console is at `/`.", {"Location": str})
_FILE_TYPES = {content_type.decode().partition(";")[0]: str for content_type in TYPES.values()}


@attrs.define(eq=False)
class ConsoleApi:
    """The routes `/`, `/v1` and `/console/`."""

    name: str
    """The node's name."""

    cluster: str
    view: ClusterView | None = None
    """None in the demo's load balancer, which is no member."""

    def __attrs_post_init__(self) -> None:
        read_files()  # An upgrade may replace the files while this node still runs.

    app = ApiRoutes()

    @serve(app, api.get_front_page, ignores_query=True)
    @describe(
        "Node",
        needs="greeting",
        balancing="repeat",
        responses={
            200: ResponseSpec(
                {JSON.decode(): api.GreetingJson, _HTML_TYPE: str}, "Links, or the console."
            ),
            304: NOT_MODIFIED,
        },
    )
    def get_front_page(self, request: Request) -> HttpResponse:
        if request.is_signed_for_s3:
            raise NotForS3
        if _HTML_TYPE in (request.header(b"accept") or ""):
            return self._serve_file(request, "index.html")
        return self._entry_points_response(request)

    @serve(app, api.get_links, ignores_query=True)
    @describe(
        "Node",
        needs="greeting",
        balancing="repeat",
        responses={
            303: ResponseSpec(
                None, "A browser is redirected to the API reference.", {"Location": str}
            )
        },
    )
    def get_links(self, request: Request) -> HttpResponse:
        if _HTML_TYPE in (request.header(b"accept") or ""):
            return HttpResponse(
                303, [(b"Location", api.GreetingJson().reference.encode()), _VARY_HEADER]
            )
        return self._entry_points_response(request)

    def _entry_points_response(self, request: Request) -> HttpResponse:
        is_anonymous = request.access.kind == "nobody"
        content = (
            api.GreetingJson()
            if is_anonymous
            else api.GreetingJson(node=self.name, cluster=self.cluster)
        )
        if self.view is not None and not is_anonymous:
            content.cluster_id = read_cluster_id(self.view)
        return json_response(content, headers=[_VARY_HEADER])

    @app.route("/console", methods=["GET"])
    @describe("Node", needs="nothing", balancing="repeat", responses={303: _CONSOLE_REDIRECT})
    def find_console(self, request: Request) -> HttpResponse:
        """Redirect to the console."""
        return _redirect_to_console(request)

    @app.route("/console/<rest:file>", methods=["GET"])
    @describe(
        "Node",
        needs="nothing",
        balancing="repeat",
        path={"file": documented(str, "The file name, such as `style.css`.")},
        headers=IF_NONE_MATCH_HEADER,
        responses={
            200: ResponseSpec(_FILE_TYPES, "The file.", ETAG_HEADER),
            303: _CONSOLE_REDIRECT,
            304: NOT_MODIFIED,
        },
        errors=(NoSuchRoute,),
    )
    def get_console_file(self, request: Request, file: str) -> HttpResponse:
        """Get a file of the console."""
        if file in ("", "index.html"):
            return _redirect_to_console(request)
        if file not in build_responses():
            raise NoSuchRoute(f"The console has no file {file!r}.")
        return self._serve_file(request, file)

    def _serve_file(self, request: Request, file: str) -> HttpResponse:
        """Return a file, or status 304 if the browser has it already."""
        accepts_gzip = "gzip" in (request.header(b"accept-encoding") or "")
        response = _gzip_response(file) if accepts_gzip else build_responses()[file]
        etag = dict(response.headers)[b"ETag"].decode()
        if not is_not_modified(request, etag):
            return response
        return HttpResponse(304, [h for h in response.headers if h[0] != b"Content-Type"])


def _redirect_to_console(request: Request) -> HttpResponse:
    """Redirect to the console with a relative URL, since a proxy may add a path prefix."""
    return HttpResponse(303, [(b"Location", b"./" if request.path == b"/console" else b"../")])


@cache
def read_files() -> Mapping[str, bytes]:
    """Return the content of all files of the console by path. All nodes of a process share it."""
    return dict(_read_directory(resources.files("dynamo.features.console") / "static", ""))


@cache
def build_responses() -> dict[str, HttpResponse]:
    """Return the responses for all files of the console by path."""
    files = dict(read_files())
    scripts = {name: content.decode() for name, content in files.items() if name.endswith(".js")}
    files |= {name: text.encode() for name, text in bundle_scripts(scripts).items()}
    return {name: _file_response(name, content) for name, content in files.items()}


def _read_directory(folder: Traversable, prefix: str) -> Iterable[tuple[str, bytes]]:
    """Yield the path and content of each servable file under a directory."""
    for entry in folder.iterdir():
        if entry.is_dir():
            yield from _read_directory(entry, f"{prefix}{entry.name}/")
        elif entry.name.rpartition(".")[2] in TYPES:
            yield prefix + entry.name, entry.read_bytes()


def _file_response(name: str, content: bytes) -> HttpResponse:
    headers = [
        (b"Content-Type", TYPES[name.rpartition(".")[2]]),
        (b"ETag", b'"%s"' % blake3(content).hexdigest(16).encode()),
        (b"Cache-Control", b"no-cache"),
        (b"X-Content-Type-Options", b"nosniff"),
        (b"Vary", b"Accept, Accept-Encoding"),
    ]
    if name.endswith(DOCUMENTS):
        # Under `no-referrer`, a browser would hide the origin of the page's own forms.
        headers += [(b"Content-Security-Policy", POLICY), (b"Referrer-Policy", b"same-origin")]
    return HttpResponse(200, headers, content)


@cache
def _gzip_response(file: str) -> HttpResponse:
    """Return a file's gzip response, with its own ETag. Lazy, as few nodes serve the console."""
    response = build_responses()[file]
    headers = [(n, v[:-1] + b'-gzip"' if n == b"ETag" else v) for n, v in response.headers]
    body = gzip.compress(response.body, mtime=0)
    return HttpResponse(response.status, [*headers, (b"Content-Encoding", b"gzip")], body)
