"""Every route that can write a file has a row in the table."""

import re

from dynamo.features.access.rules.s3_actions import ACTIONS
from dynamo.http.route_description import FILE_WRITE, description_of
from tests.features.write_table.ways import WAYS
from tests.support.keyed_store import s3_operations
from tests.support.routes import find_apis

READS_AND_DELETES = {"GET", "HEAD", "OPTIONS", "DELETE"}
WITHOUT_ROW = {
    # These belong to a column.
    *("POST /v1/backup/files", "POST /v1/backup/uploads", "POST /v1/backup/segments"),
    *(
        f"POST /v1/migrations/{name}"
        for name in ("files", "changes", "uploads", "segments", "abort")
    ),
    "POST /box?dynamo-mirror",
    "PUT /v1/buckets/box/code",
    # These are earlier steps of a row.
    *("POST /v1/buckets/box/uploads/open", "PUT /v1/buckets/box/parts/open"),
    *("POST /box/open?uploads", "PUT /box/open?partNumber&uploadId"),
    # These change only the attributes of a file.
    *(f"PUT /v1/buckets/box/{name}/open" for name in ("tags", "retention", "legal-hold")),
    *(f"PUT /box/open?{name}" for name in ("tagging", "retention", "legal-hold")),
    # These write no file.
    *("POST /read/file/", "POST /delete/file/", "POST /box?delete", "POST /v1/buckets/box/zip"),
    *("POST /create/bucket/", "POST /delete/bucket/", "PUT /box", "PUT /v1/buckets/box"),
    *("PUT /v1/buckets/box/settings", "PUT /v1/buckets/box/keys/id", "POST /v1/links"),
    "PATCH /v1/buckets/box",
    *("POST /v1/sign-in/id/start", "POST /v1/sign-in/id/finish", "POST /status/"),
}


def may_write(permission, unaudited):
    is_setting = permission in ACTIONS and ACTIONS[permission].need == "configure"
    return unaudited == FILE_WRITE or not (is_setting or permission == "admin")


def list_possible_writes():
    names = {"<bucket>": "box", "<rest:key>": "open"}
    for api in find_apis():
        for rule in api.app.url_map.iter_rules():
            route = description_of(api.app.endpoints[rule.endpoint])
            if may_write(route.needs, route.unaudited):
                path = re.sub("<.*?>", lambda found: names.get(found[0], "id"), rule.rule)
                yield from (f"{method} {path}" for method in rule.methods - READS_AND_DELETES)
    for route in s3_operations():
        if route.method not in READS_AND_DELETES and may_write(route.action, route.unaudited):
            path = route.path.replace("/bucket", "/box").replace("/key", "/open")
            yield f"{route.method} {path}?{route.sub_resources}".rstrip("?")


def test_every_write_route_has_a_row():
    known_routes = {way.route for way in WAYS.values()} | WITHOUT_ROW
    assert set(list_possible_writes()) == known_routes, "Add a way to ways.py, or to WITHOUT_ROW."
