"""Each version knows who has made it, whichever way it came."""

import json
import random
import re
from typing import Any

import pytest

from dynamo.api.model import Author
from dynamo.kernel.model.formats.authors import decode_author, encode_author
from tests.support.s3 import API_PORT
from tests.support.s3_users import Users
from tests.support.versioned_s3 import ENABLED


@pytest.fixture(scope="module")
def users() -> Users:
    return Users()


def author(users: Users, name: str) -> dict[str, str]:
    return {"kind": "key", "key": users.keys[name]["id"], "name": name}


def read(users: Users, path: str) -> Any:
    answer = users.ask("main", "GET", f"/v1/buckets{path}", port=API_PORT)
    assert answer.status == 200, answer
    return json.loads(answer.body)


def shared_bucket(users: Users, *, has_versions: bool) -> str:
    bucket = users.make_bucket()
    statement = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:*",
        "Resource": f"arn:aws:s3:::{bucket[1:]}/*",
    }
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()
    assert users.ask("main", "PUT", f"{bucket}?policy", policy).status < 300
    if has_versions:
        assert users.ask("main", "PUT", f"{bucket}?versioning", ENABLED).status == 200
    return bucket


@pytest.mark.long
def test_any_name_is_stored_in_a_form_that_mirrors_of_older_releases_take() -> None:
    rng = random.Random(1)
    for _ in range(300):
        key, name = ("".join(rng.choices("aZ9_- %.@\né😀", k=rng.randint(1, 60))) for _ in "12")
        text = encode_author("key", key, name)
        assert re.fullmatch(r"[\w -]{0,100}", text)
        found = decode_author(text)
        assert found is not None
        assert (key.startswith(found.key), name.startswith(found.name)) == (True, True)
        assert len(text) > 96 or found == Author("key", key, name)


def test_every_write_type_records_its_access_key(users: Users) -> None:
    bucket = shared_bucket(users, has_versions=True)
    file, in_v1 = f"{bucket}/f", f"/v1/buckets{bucket}/objects/f"
    first = users.ask("main", "PUT", file, b"1", {"If-None-Match": "*"})
    users.ask("third", "PUT", f"{bucket}/f?tagging", b"<Tagging><TagSet/></Tagging>")
    users.ask("main", "DELETE", file, headers={"If-Match": first.headers["etag"]})
    users.ask("", "PUT", in_v1, b"2", port=API_PORT)
    users.ask("alt", "DELETE", in_v1, port=API_PORT)
    source = {"x-amz-copy-source": f"{file}?versionId={first.headers['x-amz-version-id']}"}
    users.ask("third", "PUT", file, headers=source)
    upload = f"{file}?uploadId={users.ask('alt', 'POST', f'{file}?uploads').text('UploadId')}"
    etag = users.ask("alt", "PUT", f"{upload}&partNumber=1", b"3").headers["etag"]
    part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    users.ask(
        "alt", "POST", upload, f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode()
    )
    users.ask("third", "DELETE", file)

    names = ("main", "main", "", "alt", "third", "alt", "third")
    nobody = {"kind": "nobody", "key": "", "name": ""}
    versions = read(users, f"{bucket}/versions/f")["versions"][::-1]
    assert [v["author"] for v in versions] == [author(users, n) if n else nobody for n in names]
    assert read(users, f"{bucket}/deleted")["objects"][0]["author"] == author(users, "third")
    listed = users.ask("main", "GET", f"{bucket}?versions")
    assert listed.texts("DeleteMarker/Owner/DisplayName") == ["third", "alt", "main"]


@pytest.mark.parametrize("has_versions", [False, True])
def test_feed_reports_the_author_of_writes_and_deletes(users: Users, has_versions: bool) -> None:
    bucket = shared_bucket(users, has_versions=has_versions)
    position = read(users, f"{bucket}/changes")["next"]
    for user, method in (("alt", "PUT"), ("third", "DELETE")):
        assert users.ask(user, method, f"{bucket}/f").status < 300
        page = read(users, f"{bucket}/changes?after={position}&wait=5")
        assert [change["author"] for change in page["changes"]] == [author(users, user)]
        position = page["next"]


def test_a_client_neither_chooses_the_author_nor_gets_it_as_metadata(users: Users) -> None:
    bucket = shared_bucket(users, has_versions=True)
    users.ask("alt", "PUT", f"{bucket}/f", b"1", {"x-amz-meta-author": "main"})
    assert read(users, f"{bucket}/versions/f")["versions"][0]["author"] == author(users, "alt")
    headers = users.ask("alt", "GET", f"{bucket}/f").headers
    assert {n: v for n, v in headers.items() if "author" in n} == {"x-amz-meta-author": "main"}


def test_form_cannot_write_system_metadata(users: Users) -> None:
    bucket = shared_bucket(users, has_versions=False)
    fields = {"key": "f", "x-amz-meta-::author": "lifecycle", "file": "x"}
    parts = (
        f'--b\r\nContent-Disposition: form-data; name="{n}"\r\n\r\n{v}\r\n'
        for n, v in fields.items()
    )
    body, kind = f"{''.join(parts)}--b--\r\n".encode(), "multipart/form-data; boundary=b"
    answer = users.ask("", "POST", bucket, body, {"Content-Type": kind})
    assert (answer.status, b"contains a colon" in answer.body) == (400, True)
