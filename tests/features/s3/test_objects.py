"""Single objects over S3: headers, digests, conditions, copies, attributes and bulk deletes."""

import base64
import hashlib
import zlib
from urllib.parse import quote

import pytest
from awscrt import checksums as aws
from awscrt.checksums import XXHash

from tests.support.s3 import BUCKET, MIB, Answer, S3Cluster, request_of

BODY = b"The quick brown fox"


def text(data: bytes) -> str:
    return base64.b64encode(data).decode()


CHECKSUMS = {
    "crc32": text(zlib.crc32(BODY).to_bytes(4, "big")),
    "crc32c": text(aws.crc32c(BODY).to_bytes(4, "big")),
    "crc64nvme": text(aws.crc64nvme(BODY).to_bytes(8, "big")),
    "sha1": text(hashlib.sha1(BODY).digest()),
    "sha256": text(hashlib.sha256(BODY).digest()),
    "md5": text(hashlib.md5(BODY).digest()),
    "sha512": text(hashlib.sha512(BODY).digest()),
    "xxhash3": text(XXHash.compute_xxhash3_64(BODY)),
    "xxhash64": text(XXHash.compute_xxhash64(BODY)),
    "xxhash128": text(XXHash.compute_xxhash3_128(BODY)),
}


# Digests.


@pytest.mark.parametrize("algorithm", CHECKSUMS)
def test_each_checksum_is_compared_stored_and_returned(s3: S3Cluster, algorithm: str) -> None:
    path, header = f"/{BUCKET}/{algorithm}", f"x-amz-checksum-{algorithm}"
    right = {header: CHECKSUMS[algorithm], "x-amz-sdk-checksum-algorithm": algorithm.upper()}
    made = s3.ask("PUT", path, BODY, right)
    assert (made.status, made.headers[header]) == (200, CHECKSUMS[algorithm])
    assert s3.ask("PUT", path, b"other bytes", right).error == (400, "BadDigest")
    found = s3.ask("GET", path, headers={"x-amz-checksum-mode": "ENABLED"})
    assert (found.body, found.headers[header]) == (BODY, CHECKSUMS[algorithm])
    assert header not in s3.ask("GET", path).headers
    listed = s3.ask("GET", f"/{BUCKET}?prefix={algorithm}")
    assert listed.texts("Contents/ChecksumAlgorithm")[0] == algorithm.upper()


def test_an_upload_without_a_checksum_gets_one(s3: S3Cluster) -> None:
    assert s3.put("unchecked", BODY).headers["x-amz-checksum-crc64nvme"] == CHECKSUMS["crc64nvme"]


@pytest.mark.parametrize(
    ("headers", "error"),
    [
        ({"Content-MD5": text(hashlib.md5(b"other").digest())}, "BadDigest"),
        ({"Content-MD5": text(b"short")}, "InvalidDigest"),
        ({"Content-MD5": ""}, "InvalidDigest"),
        ({"x-amz-checksum-crc32": "AAAA"}, "BadDigest"),
        ({"x-amz-checksum-crc32": "not base64"}, "BadDigest"),
        ({f"x-amz-checksum-{n}": CHECKSUMS[n] for n in ("crc32", "sha1")}, "InvalidRequest"),
        ({"x-amz-sdk-checksum-algorithm": "CRC32"}, "InvalidRequest"),
        ({"x-amz-sdk-checksum-algorithm": "MD4"}, "InvalidRequest"),
        ({"x-amz-content-sha256": "STREAMING-SOMETHING"}, "NotImplemented"),
    ],
    ids=str,
)
def test_wrong_digests_store_nothing(s3: S3Cluster, headers: dict[str, str], error: str) -> None:
    assert s3.ask("PUT", f"/{BUCKET}/undigested", BODY, headers).code == error
    assert s3.get("undigested").status == 404


def test_an_upload_needs_a_length(s3: S3Cluster) -> None:
    answer = s3.send(f"PUT /{BUCKET}/endless HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    assert answer.error == (411, "MissingContentLength")


# Headers that are kept.


def test_headers_and_metadata_are_kept_as_they_were_sent(s3: S3Cluster) -> None:
    kept = {
        "content-type": "text/plain; charset=utf-8",
        "cache-control": "max-age=3",
        "content-disposition": 'attachment; filename="ä"',
        "content-encoding": "gzip",
        "content-language": "de, en",
        "expires": "tomorrow",
        "x-amz-meta-plain": "a  b",
        "x-amz-meta-empty": "",
        "x-amz-meta-umlaut": "grün",
        "x-amz-meta-encoded": "=?UTF-8?B?w6Q=?=",
    }
    sent = {name: value.encode() for name, value in kept.items()}
    assert s3.ask("PUT", f"/{BUCKET}/kept", BODY, sent).status == 200
    for method in ("GET", "HEAD"):
        shown = s3.ask(method, f"/{BUCKET}/kept").headers
        assert {n: shown[n].encode("latin-1").decode() for n in kept} == kept


@pytest.mark.parametrize(
    ("sent", "kept"),
    [
        ("deflate, gzip", "deflate, gzip"),
        ("deflate,gzip", "deflate,gzip"),
        ("aws-chunked, deflate, gzip", "deflate, gzip"),
        ("gzip, aws-chunked", "gzip"),
        ("aws-chunked", None),
    ],
)
def test_only_aws_chunked_is_stripped_from_content_encoding(
    s3: S3Cluster, sent: str, kept: str | None
) -> None:
    s3.put("encoded", b"abc", content_encoding=sent, x_amz_content_sha256="UNSIGNED-PAYLOAD")
    answer = s3.get("encoded")
    assert (answer.body, answer.headers.get("content-encoding")) == (b"abc", kept)


def test_a_cache_learns_how_long_its_copy_stays_fresh(s3: S3Cluster) -> None:
    etag = s3.put("cached", cache_control="max-age=60", x_amz_meta_a="b").headers["etag"]
    answer = s3.get("cached", if_none_match=etag)
    assert (answer.status, answer.headers["cache-control"]) == (304, "max-age=60")
    assert "x-amz-meta-a" not in answer.headers


def test_stalled_upload_gets_a_retryable_error(s3: S3Cluster) -> None:
    stalled = request_of("PUT", f"/{BUCKET}/stalled", b"x" * 100_000)[:-1]
    assert s3.send(stalled).error == (400, "RequestTimeout")
    assert s3.get("stalled").status == 404


def test_a_mistyped_version_in_a_bulk_delete_deletes_nothing(s3: S3Cluster) -> None:
    s3.put("meant")
    body = b"<Delete><Object><Key>meant</Key><VersionID>old</VersionID></Object></Delete>"
    digest = {"Content-MD5": text(hashlib.md5(body).digest())}
    assert s3.ask("POST", f"/{BUCKET}?delete", body, digest).error == (400, "MalformedXML")
    assert s3.get("meant").status == 200


def test_an_unknown_storage_class_is_an_error(s3: S3Cluster) -> None:
    headers = {"x-amz-storage-class": "CUPBOARD"}
    assert s3.ask("PUT", f"/{BUCKET}/kept", BODY, headers).error == (400, "InvalidStorageClass")


def test_metadata_has_a_limit(s3: S3Cluster) -> None:
    large = {"x-amz-meta-a": "x" * 1000, "x-amz-meta-b": "x" * 1100}
    assert s3.ask("PUT", f"/{BUCKET}/meta", BODY, large).error == (400, "MetadataTooLarge")


@pytest.mark.parametrize("key", ["k" * 1024, "ä" * 512, " ", "a" * 500 + "/" * 500, "%", "\x7f\t"])
def test_keys_can_be_anything_of_1024_bytes(s3: S3Cluster, key: str) -> None:
    s3.put(key, BODY)
    assert s3.get(key).body == BODY
    listed = s3.ask("GET", f"/{BUCKET}?encoding-type=url&prefix={quote(key, safe='')}")
    assert quote(key) in listed.texts("Contents/Key")
    too_long = s3.ask("PUT", f"/{BUCKET}/{quote(key + 'x' * 1024)}", BODY)
    assert too_long.error == (400, "KeyTooLongError")


# Conditions on reads.

NOW, PAST, FUTURE = (f"Fri, 15 Jan {year} 08:00:00 GMT" for year in (2027, 2000, 2050))


@pytest.mark.parametrize(
    ("conditions", "status"),
    [
        ("match ETAG", 200),
        ("match other", 412),
        ("match *", 200),
        ("none-match ETAG", 304),
        ("none-match other", 200),
        ("modified PAST", 200),
        ("modified FUTURE", 304),
        ("unmodified FUTURE", 200),
        ("unmodified PAST", 412),
        ("match ETAG, unmodified PAST", 200),
        ("match other, unmodified FUTURE", 412),
        ("none-match other, modified FUTURE", 200),
        ("none-match ETAG, modified PAST", 304),
        ("modified yesterday", 200),
    ],
)
def test_reads_and_copies_obey_their_conditions(
    s3: S3Cluster, conditions: str, status: int
) -> None:
    """The rules are those of RFC 9110. On the source of a copy, 304 becomes 412."""
    names = {
        "match": "if-match",
        "none-match": "if-none-match",
        "modified": "if-modified-since",
        "unmodified": "if-unmodified-since",
    }
    etag = s3.put("conditional", BODY).headers["etag"]
    words = {"ETAG": etag, "PAST": PAST, "FUTURE": FUTURE}
    pairs = [each.split(" ") for each in conditions.split(", ")]
    headers = {names[name]: words.get(value, value) for name, value in pairs}
    for method in ("GET", "HEAD"):
        answer = s3.ask(method, f"/{BUCKET}/conditional", headers=headers)
        assert answer.status == status
        if status == 304:
            assert answer.headers["etag"] == etag
            assert not [name for name in answer.headers if name.startswith("x-amz-checksum")]
    source = {f"x-amz-copy-source-{name}": value for name, value in headers.items()}
    source["x-amz-copy-source"] = f"{BUCKET}/conditional"
    copied = s3.ask("PUT", f"/{BUCKET}/conditional copy".replace(" ", "-"), headers=source)
    assert copied.status == (412 if status == 304 else status)


def test_response_headers_can_be_overridden(s3: S3Cluster) -> None:
    s3.put("chosen", BODY, Cache_Control="kept", Content_Encoding="gzip")
    asked = {
        "cache-control": "no-cache",
        "content-disposition": "attachment; filename=a b",
        "content-language": "eo",
        "content-type": "foo/bar",
        "expires": "never\r\nX-Evil: yes",
    }
    query = "&".join(f"response-{name}={quote(value)}" for name, value in asked.items())
    answer = s3.ask("GET", f"/{BUCKET}/chosen?{query}")
    shown = {**asked, "content-encoding": "gzip", "expires": "never  X-Evil: yes"}
    assert {name: answer.headers[name] for name in shown} == shown
    assert "x-evil" not in answer.headers


# Copies.


def copy(s3: S3Cluster, source: str, **headers: str) -> Answer:
    """Copy an object to `copy`. An underscore in a header stands for a hyphen."""
    fields = {name.replace("_", "-"): value for name, value in headers.items()}
    return s3.ask("PUT", f"/{BUCKET}/copy", headers={"x-amz-copy-source": source, **fields})


def test_a_plus_in_the_name_of_a_source_may_stand_for_itself_or_for_a_space(s3: S3Cluster) -> None:
    s3.put("a+b", b"plus")
    s3.put("c d", b"space")
    for source, body in (("a+b", b"plus"), ("a%2Bb", b"plus"), ("c+d", b"space")):
        assert copy(s3, f"{BUCKET}/{source}").status == 200
        assert s3.ask("GET", f"/{BUCKET}/copy").body == body
    assert copy(s3, f"{BUCKET}/e+f").status == 404


@pytest.mark.parametrize("size", [1, 2 * MIB])
@pytest.mark.long
def test_a_copy_keeps_or_replaces_metadata(s3: S3Cluster, size: int) -> None:
    s3.put("original", BODY * size, Content_Type="text/x", x_amz_meta_a="1")
    for directive, kind, meta in (("COPY", "text/x", "1"), ("REPLACE", "text/y", "2")):
        more = {"Content_Type": "text/y", "x_amz_meta_a": "2"}
        made = copy(s3, f"/{BUCKET}/original", x_amz_metadata_directive=directive, **more)
        assert made.status == 200
        found = s3.get("copy")
        assert found.body == BODY * size
        assert (found.headers["content-type"], found.headers["x-amz-meta-a"]) == (kind, meta)
    s3.ask("DELETE", f"/{BUCKET}/original")
    assert s3.get("copy").body == BODY * size, "the copy lives on without the original"


@pytest.mark.long
def test_a_copy_can_get_another_checksum(s3: S3Cluster) -> None:
    for size in (1, 2 * MIB):
        s3.put("summed", BODY * size)
        made = copy(s3, f"{BUCKET}/summed", x_amz_checksum_algorithm="SHA256")
        assert made.text("ChecksumSHA256") == text(hashlib.sha256(BODY * size).digest())


@pytest.mark.parametrize(
    ("source", "headers", "error"),
    [
        (f"{BUCKET}/copy", {}, (400, "InvalidRequest")),
        (f"{BUCKET}/absent", {}, (404, "NoSuchKey")),
        ("absent/copy", {}, (404, "NoSuchBucket")),
        ("nothing", {}, (400, "InvalidArgument")),
        (f"{BUCKET}/", {}, (400, "InvalidArgument")),
        (f"{BUCKET}/copy", {"x_amz_metadata_directive": "MOVE"}, (400, "InvalidArgument")),
    ],
)
def test_an_impossible_copy_is_rejected(
    s3: S3Cluster, source: str, headers: dict[str, str], error: tuple[int, str]
) -> None:
    s3.put("copy", BODY)
    assert copy(s3, source, **headers).error == error
    assert s3.get("copy").body == BODY


def test_an_object_can_be_copied_to_itself_with_other_metadata(s3: S3Cluster) -> None:
    s3.put("copy", BODY, x_amz_meta_a="1")
    made = copy(s3, f"{BUCKET}/copy", x_amz_metadata_directive="REPLACE", x_amz_meta_b="2")
    assert made.status == 200
    found = s3.get("copy")
    assert (found.body, found.headers["x-amz-meta-b"]) == (BODY, "2")
    assert "x-amz-meta-a" not in found.headers
    assert copy(s3, f"{BUCKET}/copy", x_amz_storage_class="STANDARD").status == 200


# Attributes.


def test_attributes_of_a_multipart_object_come_in_pages(s3: S3Cluster) -> None:
    upload = s3.begin("described", x_amz_checksum_algorithm="SHA256")
    bodies = {1: b"a" * 5 * MIB, 2: b"b" * 5 * MIB, 3: b"c"}
    for number, body in bodies.items():
        upload.put(number, body)
    done = upload.complete_all()
    assert done.status == 200, done
    path = f"/{BUCKET}/described?attributes"
    wanted = {"x-amz-object-attributes": "ETag,Checksum,ObjectParts,StorageClass,ObjectSize"}
    shown = s3.ask("GET", path, headers=wanted)
    assert f'"{shown.text("ETag")}"' == done.text("ETag")
    assert f"{shown.text('Checksum/ChecksumSHA256')}-3" == done.text("ChecksumSHA256")
    assert shown.text("ObjectSize") == str(10 * MIB + 1)
    sums = [text(hashlib.sha256(body).digest()) for body in bodies.values()]
    assert shown.texts("ObjectParts/Part/ChecksumSHA256") == sums
    page = {"x-amz-max-parts": "1", "x-amz-part-number-marker": "1"}
    second = s3.ask("GET", path, headers={**wanted, **page})
    assert second.texts("ObjectParts/Part/PartNumber") == ["2"]
    assert second.text("ObjectParts/PartsCount") == "3"
    assert second.text("ObjectParts/IsTruncated") == "true"
    assert second.text("ObjectParts/NextPartNumberMarker") == "2"


@pytest.mark.parametrize(
    ("key", "wanted", "error"),
    [
        ("plain", None, (400, "InvalidArgument")),
        ("plain", "Colour", (400, "InvalidArgument")),
        ("absent", "ETag", (404, "NoSuchKey")),
    ],
)
def test_invalid_attributes_request_is_rejected(
    s3: S3Cluster, key: str, wanted: str | None, error: tuple[int, str]
) -> None:
    s3.put("plain", BODY)
    headers = {} if wanted is None else {"x-amz-object-attributes": wanted}
    assert s3.ask("GET", f"/{BUCKET}/{key}?attributes", headers=headers).error == error


def test_non_multipart_object_has_one_part(s3: S3Cluster) -> None:
    s3.put("whole", BODY)
    assert s3.ask("GET", f"/{BUCKET}/whole?partNumber=1").body == BODY
    assert s3.ask("GET", f"/{BUCKET}/whole?partNumber=2").error == (416, "InvalidPartNumber")
    both = s3.ask("GET", f"/{BUCKET}/whole?partNumber=1", headers={"Range": "bytes=0-1"})
    assert both.error == (400, "InvalidRequest")


# Bulk deletes.


def delete_many(s3: S3Cluster, body: str, **headers: str) -> Answer:
    digest = text(hashlib.md5(body.encode()).digest())
    fields = {name.replace("_", "-"): value for name, value in headers.items()}
    return s3.ask("POST", f"/{BUCKET}?delete", body.encode(), {"content-md5": digest, **fields})


@pytest.mark.long
def test_many_objects_are_deleted_at_once(s3: S3Cluster) -> None:
    keys = [f"bulk/{number}" for number in range(150)]
    for key in keys[:5]:
        s3.put(key)
    listed = "".join(f"<Object><Key>{key}</Key></Object>" for key in keys)
    assert delete_many(s3, f"<Delete>{listed}</Delete>").texts("Deleted/Key") == keys
    assert s3.ask("GET", f"/{BUCKET}?prefix=bulk/").texts("Contents") == []
    quiet = delete_many(s3, f"<Delete><Quiet>true</Quiet>{listed}</Delete>")
    assert (quiet.status, len(quiet.xml)) == (200, 0)


@pytest.mark.parametrize(
    ("body", "headers", "error"),
    [
        ("<Delete></Delete>", {}, "MalformedXML"),
        ("<Delete>", {}, "MalformedXML"),
        ("<Delete><Object></Object></Delete>", {}, "MalformedXML"),
        ("<Erase><Object><Key>a</Key></Object></Erase>", {}, "MalformedXML"),
        (f"<Delete>{'<Object><Key>a</Key></Object>' * 1001}</Delete>", {}, "MalformedXML"),
        (
            "<Delete><Object><Key>a</Key></Object></Delete>",
            {"content_md5": text(bytes(16))},
            "BadDigest",
        ),
    ],
    ids=["nothing", "no XML", "no key", "other XML", "too many", "digest"],
)
def test_a_wrong_bulk_delete_is_rejected(
    s3: S3Cluster, body: str, headers: dict[str, str], error: str
) -> None:
    assert delete_many(s3, body, **headers).error == (400, error)


def test_a_bulk_delete_reports_what_is_wrong_with_each_object(s3: S3Cluster) -> None:
    listed = f"<Object><Key>{'k' * 1025}</Key></Object>"
    listed += "<Object><Key>k</Key><VersionId>0</VersionId></Object><Object><Key>k</Key></Object>"
    answer = delete_many(s3, f"<Delete>{listed}</Delete>")
    assert answer.texts("Error/Code") == ["KeyTooLongError", "NoSuchVersion"]
    assert answer.texts("Deleted/Key") == ["k"]


def test_an_empty_version_id_does_not_delete_the_newest_version(s3: S3Cluster) -> None:
    s3.put("kept", b"the newest version")
    answer = delete_many(
        s3, "<Delete><Object><Key>kept</Key><VersionId></VersionId></Object></Delete>"
    )
    assert answer.texts("Error/Code") == ["NoSuchVersion"]
    assert s3.get("kept").body == b"the newest version"


def test_a_bulk_delete_needs_a_digest(s3: S3Cluster) -> None:
    body = b"<Delete><Object><Key>a</Key></Object></Delete>"
    assert s3.ask("POST", f"/{BUCKET}?delete", body).error == (400, "InvalidRequest")


# Buckets.


@pytest.mark.parametrize("name", ["abc", "a.b-c.9", "a" * 63, "1.2.3"])
def test_a_bucket_can_have_any_name_that_aws_allows(s3: S3Cluster, name: str) -> None:
    assert s3.ask("PUT", f"/{name}").status == 200


@pytest.mark.parametrize(
    "name",
    [
        "ab",
        "Abc",
        "a_b",
        "a..b",
        "a.-b",
        "a-.b",
        "-ab",
        "ab-",
        ".ab",
        "1.2.3.4",
        "xn--a",
        "a-s3alias",
        "a--ol-s3",
        "a" * 64,
        "a%20b",
        "%C3%A4%C3%B6",
    ],
)
def test_other_names_for_buckets_are_rejected(s3: S3Cluster, name: str) -> None:
    assert s3.ask("PUT", f"/{name}").error == (400, "InvalidBucketName")
    assert s3.ask("GET", f"/{name}").error == (404, "NoSuchBucket")


def test_buckets_of_the_other_api_are_reachable(s3: S3Cluster) -> None:
    assert s3.ask("PUT", "/v1/buckets/Odd%20Name", port=8001).status == 201
    s3.put("k", BODY, "Odd%20Name")
    assert s3.get("k", "Odd%20Name").body == BODY


@pytest.mark.parametrize(
    ("region", "status"), [("", 200), ("us-east-1", 200), ("eu-west-1", 200), ("mars-1", 400)]
)
def test_a_bucket_is_made_in_the_region_of_its_client(
    s3: S3Cluster, region: str, status: int
) -> None:
    body = f"<LocationConstraint>{region}</LocationConstraint>"
    body = f"<CreateBucketConfiguration>{body}</CreateBucketConfiguration>"
    signature = "AWS4-HMAC-SHA256 Credential=K/20270115/eu-west-1/s3/aws4_request, "
    answer = s3.ask("PUT", "/regional", body.encode(), {"Authorization": signature})
    assert answer.status == status
    assert status == 200 or answer.code == "InvalidLocationConstraint"


@pytest.mark.long
@pytest.mark.parametrize("algorithm", CHECKSUMS)
def test_a_copy_that_names_an_algorithm_has_the_checksum_of_its_content(
    s3: S3Cluster, algorithm: str
) -> None:
    key = f"parts-{algorithm}"
    tag = f"Checksum{algorithm.upper()}"
    upload = s3.begin(key, x_amz_checksum_algorithm=algorithm)
    upload.put(1, BODY)
    source_checksum = upload.complete_all().text(tag)
    source = f"{BUCKET}/{key}"
    assert s3.put("kept", b"", x_amz_copy_source=source).text(tag) == source_checksum
    part_copy = s3.begin("part-copy", x_amz_checksum_algorithm=algorithm)
    assert part_copy.copy(1, source).text(tag) == CHECKSUMS[algorithm]
    assert part_copy.complete_all().text(tag) == source_checksum
    for target in ("computed", key):
        copy = s3.put(target, b"", x_amz_copy_source=source, x_amz_checksum_algorithm=algorithm)
        assert (copy.text(tag), copy.text("ChecksumType")) == (CHECKSUMS[algorithm], "FULL_OBJECT")
        answer = s3.get(target, x_amz_checksum_mode="ENABLED")
        assert answer.headers[f"x-amz-checksum-{algorithm}"] == CHECKSUMS[algorithm]
        assert (answer.body, answer.headers["etag"]) == (BODY, s3.get("kept").headers["etag"])
