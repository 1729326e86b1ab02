"""Listings of objects, of uploads and of parts, with every parameter and over page borders."""

import json
from collections.abc import Iterator
from urllib.parse import quote, unquote

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.cluster import API_PORT
from tests.support.examples import examples
from tests.support.s3 import Answer, S3Cluster

KEYS = sorted(
    (
        "a",
        "a/",
        "a/b",
        "a/b/c",
        "a//b",
        "a b",
        "a+b",
        "a%2Fb",
        "asdf",
        "boo/bar",
        "boo/baz/xyzzy",
        "cquux/thud",
        "oo",
        "\x01",
        "line\nend",
        "ü/ä",
        "\U0001f600",
    ),
    key=str.encode,
)
BOX = "/lists"


@pytest.fixture(scope="module")
def s3() -> S3Cluster:
    cluster = S3Cluster()
    cluster.make_bucket(BOX[1:])
    for key in KEYS:
        cluster.put(key, b"", BOX[1:])
    return cluster


def query(**given: object) -> str:
    """Return a query. An underscore in a name stands for a hyphen, and None leaves it out."""
    told = {name.replace("_", "-"): value for name, value in given.items() if value is not None}
    return "&".join(f"{name}={quote(str(value), safe='')}" for name, value in told.items())


def names(answer: Answer, path: str) -> list[str]:
    return [unquote(name) for name in answer.texts(path)]


def expected(prefix: str, delimiter: str, after: str = "") -> list[str]:
    """Return the keys and the groups that a listing has, in order."""
    found: dict[str, None] = {}
    for key in KEYS:
        if key.startswith(prefix) and key.encode() > after.encode():
            end = key.find(delimiter, len(prefix)) if delimiter else -1
            found[key if end < 0 else key[: end + len(delimiter)]] = None
    return list(found)


def pages(s3: S3Cluster, version: int, **given: object) -> Iterator[Answer]:
    """Yield the pages of a listing, as clients ask for them."""
    more: dict[str, object] = {}
    if version == 2:
        given["list_type"] = 2
    while True:
        answer = s3.ask("GET", f"{BOX}?{query(encoding_type='url', **{**given, **more})}")
        assert answer.status == 200, answer
        yield answer
        if answer.text("IsTruncated") == "false":
            assert answer.text("NextMarker") is answer.text("NextContinuationToken") is None
            return
        if version == 2:
            more = {"continuation_token": answer.text("NextContinuationToken")}
        elif given.get("delimiter"):
            more = {"marker": unquote(answer.text("NextMarker") or "")}
        else:
            assert answer.text("NextMarker") == answer.texts("Contents/Key")[-1]
            more = {"marker": names(answer, "Contents/Key")[-1]}


@settings(max_examples=examples(60), deadline=None)
@given(
    version=st.sampled_from([1, 2]),
    prefix=st.sampled_from(["", "a", "a/", "boo/", "ü", "none"]),
    delimiter=st.sampled_from(["", "/", "oo", " ", "%", "\n", "b"]),
    size=st.integers(1, 5),
)
def test_pages_have_everything_once_and_in_order(
    s3: S3Cluster, version: int, prefix: str, delimiter: str, size: int
) -> None:
    found = []
    for page in pages(s3, version, prefix=prefix, delimiter=delimiter, max_keys=size):
        keys, groups = names(page, "Contents/Key"), names(page, "CommonPrefixes/Prefix")
        assert len(keys) + len(groups) <= size
        assert page.text("KeyCount") == (str(len(keys) + len(groups)) if version == 2 else None)
        found += sorted([*keys, *groups], key=str.encode)
    assert found == expected(prefix, delimiter)


@pytest.mark.parametrize("after", ["", "\n", "a", "a0", "boo/", "boo/bar", "zzz", "\U0010ffff"])
def test_listing_can_start_after_any_string(s3: S3Cluster, after: str) -> None:
    first = s3.ask("GET", f"{BOX}?{query(marker=after, encoding_type='url')}")
    second = s3.ask("GET", f"{BOX}?{query(start_after=after, list_type=2, encoding_type='url')}")
    assert names(first, "Contents/Key") == expected("", "", after)
    assert names(second, "Contents/Key") == expected("", "", after)
    assert unquote(first.text("Marker") or "") == after
    assert unquote(second.text("StartAfter") or "") == after


def test_marker_inside_a_common_prefix_counts_as_that_prefix(s3: S3Cluster) -> None:
    listed = s3.ask("GET", f"{BOX}?{query(marker='boo/bar', delimiter='/', encoding_type='url')}")
    assert names(listed, "CommonPrefixes/Prefix") == ["cquux/", "ü/"]


@pytest.mark.parametrize("more", ["", "&list-type=2"])
@pytest.mark.parametrize(
    ("parameters", "count", "shown"),
    [
        ("max-keys=0", 0, "0"),
        ("max-keys=", len(KEYS), "1000"),
        ("max-keys=99999", len(KEYS), "1000"),
        ("max-keys=-1", None, None),
        ("max-keys=many", None, None),
        ("encoding-type=rot13", None, None),
        ("prefix=a%00", None, None),
    ],
)
def test_a_page_has_at_most_as_many_keys_as_were_asked_for(
    s3: S3Cluster, parameters: str, count: int | None, shown: str | None, more: str
) -> None:
    answer = s3.ask("GET", f"{BOX}?{parameters}{more}&encoding-type=url")
    if count is None:
        assert answer.error == (400, "InvalidArgument")
        return
    assert len(answer.texts("Contents")) == count
    assert (answer.text("MaxKeys"), answer.text("IsTruncated")) == (shown, "false")


def test_owners_are_shown_on_demand(s3: S3Cluster) -> None:
    path = f"{BOX}?prefix=a"
    assert s3.ask("GET", path).text("Contents/Owner/ID")
    assert s3.ask("GET", f"{path}&list-type=2").text("Contents/Owner/ID") is None
    assert s3.ask("GET", f"{path}&list-type=2&fetch-owner=true").text("Contents/Owner/ID")


@pytest.mark.parametrize("token", ["!", "AAAA%FF", "w7w"])
def test_invalid_continuation_token_is_rejected(s3: S3Cluster, token: str) -> None:
    answer = s3.ask("GET", f"{BOX}?list-type=2&continuation-token={token}")
    assert answer.error == (400, "InvalidArgument")


def test_absent_buckets_have_no_listing(s3: S3Cluster) -> None:
    for path in ("/absent", "/absent?max-keys=0", "/absent?list-type=2", "/absent?uploads"):
        assert s3.ask("GET", path).error == (404, "NoSuchBucket")


# Uploads and parts.


@pytest.fixture(scope="module")
def uploads(s3: S3Cluster) -> list[tuple[str, str]]:
    """The keys and ids of some uploads in a bucket of their own, in the order of a listing."""
    s3.make_bucket("pending")
    begun = []
    for key in ("a", "b/1", "a", "b/2", "a/x", "c", "a!"):
        answer = s3.ask("POST", f"/pending/{key}?uploads")
        begun.append((key, answer.text("UploadId") or ""))
        s3.cluster.pass_time(0.01)
    return sorted(begun, key=lambda upload: upload[0])


@pytest.mark.parametrize("size", [1, 2, 3, 1000])
@pytest.mark.parametrize(
    ("prefix", "delimiter", "groups"),
    [("", "", []), ("b", "", []), ("", "/", ["a/", "b/"]), ("b/", "/", []), ("x", "/", [])],
)
def test_uploads_are_listed_in_pages(
    s3: S3Cluster,
    uploads: list[tuple[str, str]],
    size: int,
    prefix: str,
    delimiter: str,
    groups: list[str],
) -> None:
    given = {"prefix": prefix, "delimiter": delimiter, "max_uploads": size}
    found: list[tuple[str, str]] = []
    seen: list[str] = []
    more: dict[str, str | None] = {}
    while True:
        page = s3.ask("GET", f"/pending?uploads&{query(**given, **more)}")
        ids = page.texts("Upload/UploadId")
        found += list(zip(page.texts("Upload/Key"), ids, strict=True))
        seen += page.texts("CommonPrefixes/Prefix")
        assert len(ids) + len(page.texts("CommonPrefixes")) <= size
        if page.text("IsTruncated") == "false":
            break
        more = {
            "key_marker": page.text("NextKeyMarker"),
            "upload_id_marker": page.text("NextUploadIdMarker"),
        }
    assert seen == groups
    assert found == [
        (key, upload_id)
        for key, upload_id in uploads
        if key.startswith(prefix) and not any(key.startswith(group) for group in groups)
    ]


def test_parts_are_listed_in_pages(s3: S3Cluster) -> None:
    upload = s3.ask("POST", "/pending/parts?uploads").text("UploadId")
    path = f"/pending/parts?uploadId={upload}"
    numbers = ["1", "2", "5", "77", "10000"]
    assert s3.ask("GET", path).text("NextPartNumberMarker") == "0"
    for number in numbers:
        assert s3.ask("PUT", f"{path}&partNumber={number}", number.encode()).status == 200
    found, after = [], "0"
    while True:
        page = s3.ask("GET", f"{path}&max-parts=2&part-number-marker={after}")
        assert (page.text("PartNumberMarker"), page.text("MaxParts")) == (after, "2")
        found += page.texts("Part/PartNumber")
        after = page.text("NextPartNumberMarker") or ""
        assert after == found[-1]
        if page.text("IsTruncated") == "false":
            break
    assert found == numbers
    assert s3.ask("GET", f"{path}&max-parts=0").texts("Part") == []
    assert s3.ask("DELETE", path).status == 204
    for method in ("GET", "DELETE"):
        assert s3.ask(method, path).error == (404, "NoSuchUpload")


def test_a_file_whose_copies_are_all_damaged_is_listed_and_can_be_replaced() -> None:
    """S3 has no field for that. A client sees another size and uploads the file again."""
    cluster = S3Cluster()
    cluster.make_bucket("photos")
    cluster.put("cat.jpg", b"meow", "photos")
    cluster.cluster.pass_time(1)
    for node in cluster.cluster.nodes.values():
        node.damage("cat.jpg", bucket="photos")
    answer = cluster.ask("GET", "/photos?list-type=2")
    assert (answer.status, answer.texts("Contents/Key")) == (200, ["cat.jpg"])
    assert answer.texts("Contents/Size") == ["0"]
    path = "/v1/buckets/photos/objects"
    (entry,) = json.loads(cluster.ask("GET", path, port=API_PORT).body)["objects"]
    assert (entry["key"], entry["unreadable"]) == ("cat.jpg", True)
    assert cluster.ask("DELETE", "/photos").code == "BucketNotEmpty"
    cluster.cluster.pass_time(10)  # The owners learn that none of them has it.
    cluster.put("cat.jpg", b"purr", "photos")
    assert cluster.ask("GET", "/photos?list-type=2").texts("Contents/Size") == ["4"]


def test_an_empty_token_asks_for_the_first_page(s3: S3Cluster) -> None:
    first = s3.ask("GET", f"{BOX}?list-type=2&encoding-type=url")
    answer = s3.ask("GET", f"{BOX}?list-type=2&encoding-type=url&continuation-token=")
    assert (answer.status, answer.texts("Contents/Key")) == (200, first.texts("Contents/Key"))
