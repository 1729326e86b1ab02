"""Properties of the pure rules."""

import base64
import hashlib
import json
import zlib
from contextlib import suppress
from io import BytesIO
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.cli.migrate.rules import inspection
from dynamo.cli.migrate.rules.plan import Copy, Removal, pair_files, plan_file
from dynamo.cli.migrate.rules.verification import ContentMismatch, ContentVerifier
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.migration.rules.entries import SourceEntry
from dynamo.features.migration.rules.policies import (
    convert_minio_policy,
    list_reached_buckets,
)
from dynamo.features.record_transfer.rules.histories import list_histories
from dynamo.features.record_transfer.rules.records import SavedRecord, SavedVersion
from dynamo.kernel.model.formats.metadata import DATE_META
from dynamo.kernel.model.formats.migration import ORIGIN_META
from tests.features.migration.fake_minio import Version, encrypt_answer, make_archive, make_meta

NOW_MS = 1002

histories = st.lists(
    st.tuples(st.sampled_from(["null", *"abcdef"]), st.integers(1000, 1004), st.sampled_from("xy")),
    unique_by=lambda version: version[0],
).map(lambda versions: [SourceEntry("k", *v) for v in sorted(versions, key=lambda v: -v[1])])


def apply_steps(records, steps):
    for step in steps:
        records.pop(step.version_id, None)
        if isinstance(step, Copy):
            meta = {
                ORIGIN_META: step.entry.version_id,
                DATE_META: f"{step.stamp} {step.entry.date_ms}",
            }
            version = SavedVersion(step.stamp, 0, step.entry.etag, meta=meta)
            records[step.version_id] = SavedRecord("k", step.version_id, (version,))


@given(st.lists(st.tuples(histories, st.integers(0, 10)), min_size=1, max_size=4))
def test_two_plans_reach_the_source_s_history_after_any_interrupted_runs(runs):
    records = {}

    def plan():
        steps = plan_file(history, list(records.values()), now_ms=NOW_MS)
        for step in steps:
            if isinstance(step, Removal) and not step.is_superseded:
                assert step.origin not in {entry.version_id for entry in history}
        return steps

    for history, step_count in runs:  # noqa: B007
        apply_steps(records, plan()[:step_count])
    apply_steps(records, plan())
    second_plan = plan()
    assert all(isinstance(step, Removal) and step.is_superseded for step in second_plan)
    apply_steps(records, second_plan)
    assert plan() == []
    files = next(list_histories(records.values()), [])[::-1]
    copies = [(file.version.meta[ORIGIN_META], file.version.etag) for file in files]
    assert copies == [(entry.version_id, entry.etag) for entry in history]


@given(histories, st.data())
def test_a_version_that_is_listed_late_moves_no_other_copy(history, data):
    records = {}
    early = [entry for entry in history if data.draw(st.booleans())]
    apply_steps(records, plan_file(early, [], now_ms=2000))
    steps = plan_file(history, list(records.values()), now_ms=2000)
    assert [step.entry for step in steps] == [entry for entry in history if entry not in early]


@given(st.lists(st.text(max_size=2)), st.lists(st.text(max_size=2)))
def test_pairing_yields_each_key_once_with_all_its_rows(source_keys, target_keys):
    entries = [SourceEntry(key, "null", 0) for key in sorted(source_keys, key=str.encode)]
    records = [SavedRecord(key) for key in sorted(target_keys, key=str.encode)]
    pairs = [(key, len(a), len(b)) for key, a, b in pair_files(entries, records)]
    keys = sorted({*source_keys, *target_keys})
    assert pairs == [(key, source_keys.count(key), target_keys.count(key)) for key in keys]


@given(
    st.lists(st.binary(max_size=9), min_size=1, max_size=4), st.booleans(), st.booleans(), st.data()
)
def test_the_verifier_accepts_exactly_the_described_bytes(parts, is_kms, is_composite, data):
    version = Version("null", 0, parts, is_multipart=len(parts) > 1)
    body = version.body
    sizes = [len(part) for part in parts] if version.is_multipart else []
    checksum = base64.b64encode(zlib.crc32(body).to_bytes(4)).decode()
    algorithm = "crc32"
    if is_composite and sizes:
        digest = hashlib.sha256(b"".join(hashlib.sha256(part).digest() for part in parts)).digest()
        algorithm, checksum = "sha256", f"{base64.b64encode(digest).decode()}-{len(parts)}"
    headers = {"etag": version.etag, f"x-amz-checksum-{algorithm}": checksum}
    headers |= {"x-amz-server-side-encryption": "aws:kms"} if is_kms else {}
    cuts = sorted(data.draw(st.lists(st.integers(0, len(body)), max_size=3)))

    def verify(content):
        verifier = ContentVerifier.from_headers(headers, len(body), sizes)
        for start, stop in pairwise([0, *cuts, None]):
            verifier.fork().update(bytes(len(content[start:stop])))  # A failed attempt.
            verifier.update(content[start:stop])
        return verifier.conclude()

    verdict = verify(body)
    assert verdict.is_proven
    assert verdict.meta == {f"::checksum-{algorithm}": checksum}
    assert [part.size for part in verdict.parts] == sizes
    for wrong_body in {body + b"x", body[:-1], bytes(byte ^ 1 for byte in body[:1]) + body[1:]} - {
        body
    }:
        with pytest.raises(ContentMismatch):
            verify(wrong_body)


def test_a_wrong_checksum_is_not_copied():
    headers = {"etag": hashlib.md5().hexdigest(), "x-amz-checksum-crc32": "AAAAAQ=="}
    assert ContentVerifier.from_headers(headers, 0, []).conclude() == (True, (), {})


@pytest.mark.parametrize(("suffix", "part_sizes"), [("", []), ("-1", [0])])
def test_a_placeholder_etag_leaves_only_the_size_to_check(suffix, part_sizes):
    def conclude(digest):
        return ContentVerifier.from_headers({"etag": digest + suffix}, 0, part_sizes).conclude()

    assert not conclude("0" * 32).is_proven
    with pytest.raises(ContentMismatch, match="ETag"):
        conclude("0" * 31 + "1")


def read_answer(answer):
    return dict(inspection.ArchiveReader(inspection.decrypt_answer(BytesIO(answer).read)))


@given(st.lists(st.integers(0, 40_000), min_size=1, max_size=3), st.data())
def test_a_search_result_is_read_whole_or_rejected(sizes, data):
    files = {f"d/{n}": hashlib.shake_128(b"%d" % n).digest(size) for n, size in enumerate(sizes)}
    answer = encrypt_answer(make_archive(files))
    assert read_answer(answer) == files
    with pytest.raises(ValueError, match=r"incomplete|unknown"):
        read_answer(answer[: data.draw(st.integers(0, len(answer) - 1))])


@pytest.mark.parametrize("count", [1, 127, 128, 300])
def test_the_versions_of_an_unlisted_key_are_read(count):
    hints = inspection.read_versions(make_meta([Version("null", 5, None)] * count))
    assert [hint[:3] for hint in hints] == [("null", 5_000_000, True)] * count


@given(st.binary(max_size=40))
def test_other_metadata_is_rejected_without_a_crash(body):
    with suppress(ValueError):
        hints = inspection.read_versions(b"XL2 \x01\x00\x03\x00\xc6" + len(body).to_bytes(4) + body)
        assert all(hint.version_id for hint in hints)


def make_policy(effect="Allow", **fields):
    statement = {"Effect": effect, "Action": "s3:GetObject", "Resource": "arn:aws:s3:::*"} | fields
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def test_a_bucket_policy_keeps_the_effect_that_it_has_in_minio():
    public = make_policy(Principal={"AWS": ["*"]})
    assert convert_minio_policy(public) == public
    assert convert_minio_policy(make_policy(Principal={"AWS": ["bob"]})) == ""
    assert "Anonymous" in convert_minio_policy(make_policy("Deny", Principal="*"))
    for text in ("[]", make_policy(Principal="*", Condition={"Null": {"s3:versionid": "true"}})):
        with pytest.raises(PolicyError):
            convert_minio_policy(text)


@pytest.mark.parametrize(
    ("denied", "expected"),
    [
        ({"Action": "s3:getObject"}, ["s3:getObject", "s3:GetObjectVersion"]),
        (
            {"Action": ["s3:PutObject", "s3:Del*Object"]},
            ["s3:PutObject", "s3:Del*Object", "s3:DeleteObjectVersion"],
        ),
        ({"Action": "s3:ListBucket"}, ["s3:ListBucket", "s3:ListBucketVersions"]),
        ({"Action": "s3:Get*"}, "s3:Get*"),
        ({"Action": "s3:PutObject"}, "s3:PutObject"),
        ({"NotAction": "s3:GetObject"}, None),
    ],
)
def test_neither_a_key_nor_a_version_id_gets_past_a_deny(denied, expected):
    allowing = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    denying = {"Effect": "Deny", "Principal": "*"} | denied
    text = convert_minio_policy(json.dumps({"Statement": [allowing, denying]}))
    limit = {"Condition": {"StringEquals": {"aws:PrincipalType": "Anonymous"}}}
    assert json.loads(text)["Statement"] == [
        allowing | limit,
        denying | limit | ({"Action": expected} if expected else {}),
    ]


def test_a_deny_of_a_named_user_leaves_the_other_statements_as_they_are():
    allowing = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    denying = allowing | {"Effect": "Deny", "Principal": {"AWS": "bob"}}
    text = convert_minio_policy(json.dumps({"Statement": [allowing, denying]}))
    assert json.loads(text)["Statement"] == [allowing]


@pytest.mark.parametrize(
    ("resource", "reached"),
    [
        ("*", ["logs", "logs2"]),
        ("logs/*", ["logs"]),
        ("logs*", ["logs", "logs2"]),
        ("l?gs2", ["logs", "logs2"]),
        ("box/*", []),
    ],
)
def test_a_key_may_reach_the_buckets_that_its_resources_match(resource, reached):
    text = make_policy(Resource=f"arn:aws:s3:::{resource}")
    assert list_reached_buckets([text], "", ["logs", "logs2"]) == reached
    assert list_reached_buckets([make_policy()], text, ["logs", "logs2"]) == reached
