"""The values that condition keys have in an operation."""

import pytest
from msgspec.structs import replace

from dynamo.features.access.rules.condition_values import find_session_aliases, find_values
from dynamo.features.access.rules.operation import (
    AccessOperation,
    Arguments,
    ClientContext,
    ObjectPermissions,
    VerifiedSession,
)
from dynamo.features.access.rules.people import Person
from dynamo.kernel.model.bucket import Bucket

DAY_MS = 86_400_000
UPLOAD = AccessOperation(key_id="app", action="PutObject", bucket=Bucket("box"), now=86_400)
SESSION = VerifiedSession("id", "app", "job", "job", "", 0, 0, "")
PERSON = Person(
    issuer="i", issuer_name="i", subject="s", claims={"sub": ("s",)}, qualifiers=frozenset({"jwt"})
)
ROLE = "arn:aws:iam::000000000000:role/"
SESSION_ARN = "arn:aws:sts::app:assumed-role/app/job"
UNTIL, DAYS = "s3:object-lock-retain-until-date", "s3:object-lock-remaining-retention-days"


def upload(**arguments):
    return replace(UPLOAD, arguments=Arguments(**arguments))


@pytest.mark.parametrize(
    ("operation", "key", "values"),
    [
        (replace(UPLOAD, assumed={"aws:username": "ann"}), "aws:username", ("ann",)),
        (replace(UPLOAD, assumed={"aws:username": None}), "aws:username", ("app",)),
        (upload(tags={"a": "B", "c": ""}), "s3:requestobjecttagkeys", ("a", "c")),
        (upload(tags={"a": "B"}), "s3:requestobjecttag/a", ("B",)),
        (upload(grants={"READ": "id=ann"}), "s3:x-amz-grant-read", ("id=ann",)),
        (UPLOAD, "s3:objectcreationoperation", ("true",)),
        (
            replace(UPLOAD, action="GetObject", stored=ObjectPermissions(None, {"a": "b"})),
            "s3:existingobjecttag/a",
            ("b",),
        ),
        (replace(UPLOAD, session=replace(SESSION, person=PERSON)), "jwt:sub", ("s",)),
        (
            replace(UPLOAD, context=lambda: ClientContext(signed_at=86_398)),
            "s3:signatureage",
            ("2000",),
        ),
        (upload(retain_until_ms=-1), UNTIL, ("1970-01-01T00:00:00.000Z",)),
        (upload(retain_until_ms=DAY_MS), UNTIL, ("1970-01-02T00:00:00.000Z",)),
        (upload(retain_until_ms=10**18), UNTIL, ("9999-12-31T23:59:59.999Z",)),
        (upload(retain_until_ms=3 * DAY_MS + 1), DAYS, ("3",)),
        *((UPLOAD, key, ()) for key in ("jwt:sub", "s3:signatureage", UNTIL, DAYS)),
    ],
)
def test_a_key_has_the_value_of_the_operation(operation, key, values):
    assert find_values(operation, key) == values


@pytest.mark.parametrize(
    ("changes", "key", "names"),
    [
        ({}, "aws:principalarn", (SESSION_ARN, ROLE + "app", ROLE + "app")),
        ({"key_name": "web"}, "aws:principalarn", (SESSION_ARN, ROLE + "app", ROLE + "web")),
        ({}, "aws:userid", ("app:job",)),
        ({}, "aws:principalaccount", ("000000000000",)),
        ({}, "aws:federatedprovider", ()),
        ({"issuer": "https://idp/"}, "aws:federatedprovider", ("https://idp/", "idp")),
        ({"key_id": None}, "aws:userid", ()),
    ],
)
def test_a_session_also_has_the_names_of_sts(changes, key, names):
    assert find_session_aliases(replace(UPLOAD, session=replace(SESSION, **changes)), key) == names
