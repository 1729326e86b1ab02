"""A refusal names the narrowest permission that is missing, and its command adds only that."""

import json
import re
import shlex
from urllib.parse import quote

import pytest

from tests.features.access.policies import allow, deny, document
from tests.support.cluster import API_PORT
from tests.support.linked_store import FILES, OWNER, LinkedStore
from tests.support.s3 import S3_PORT, Answer
from tests.support.signing import Signer

APP = "app.app-secret"
PUBLIC_READ = {"x-amz-acl": "public-read"}


class Store(LinkedStore):
    """Also has the key `app`, without permissions."""

    def __init__(self) -> None:
        super().__init__()
        self.make_key("app", id="app", secret="app-secret", create_buckets=False)

    def as_app(self, line: str, headers: dict[str, str] | None = None) -> Answer:
        method, path = line.split()
        fields = {"Authorization": f"Bearer {APP}", **(headers or {})}
        return self.ask(method, path, b"", fields, port=API_PORT if "/v1/" in path else S3_PORT)

    def refusal(self, line: str, headers: dict[str, str] | None = None) -> str:
        answer = self.as_app(line, headers)
        assert answer.status == 403, answer
        return str(json.loads(answer.body)["detail"] if "/v1/" in line else answer.text("Message"))

    def set_policy(self, policy: object) -> None:
        assert self.rest("PUT", "/v1/keys/app/policy", policy).status == 204

    def follow(self, message: str) -> None:
        """Do what the first advice in a refusal says."""
        command = message.split("`")[1]
        if command.startswith("printf"):
            _, _, policy, *rest = shlex.split(command)
            assert shlex.join(rest[1:]) == "dynamo key policy app -"
            self.set_policy(json.loads(policy))
        elif statement := re.search(r"add (\{.*\}) to its statements", message):
            policy = json.loads(self.succeed(command.removeprefix("dynamo ")).stdout)
            self.set_policy(document(*policy["Statement"], json.loads(statement[1])))
        else:
            self.succeed(command.removeprefix("dynamo "))


@pytest.fixture
def store() -> Store:
    return Store()


@pytest.mark.parametrize("files", ["/box", FILES])
def test_the_grant_for_a_file_is_for_its_folder_and_says_so(store, files):
    for method, name, grant in (
        ("GET", "a", "--read box"),
        ("PUT", "in/it's/new", "--write 'box/in/it'\"'\"'s/'"),
        ("PUT", f"long/{'x' * 500}/a", "--write box/long/"),
        ("PUT", "lines/a\nb/c", "--write box/lines/"),
        ("PUT", "customers/17", "--write box/customers/"),
        ("DELETE", "a", "--write box"),
    ):
        line = f"{method} {files}/{quote(name)}"
        message = store.refusal(line)
        scope = "folder" if "/" in name else "bucket"
        assert f"for the whole {scope} (`dynamo key allow app {grant}`)" in message
        assert message.count("dynamo key") == 1
        store.follow(message)
        assert store.as_app(line).status < 300


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("GET /box?prefix=in/", "--read box/in/`"),
        ("GET /box?prefix=in/a", "--read box/in/`"),
        ("GET /box?versions", "--read box`"),
        ("GET /box?uploads", "--write box`"),
        ("GET /box?location", "--read box`"),
        ("GET /box?acl", '"Action": "s3:GetBucketAcl", "Resource": "arn:aws:s3:::box"'),
        (f"GET {FILES}", "--read box`"),
        ("GET /v1/buckets/box", "--read box`"),
        ("GET /v1/buckets/box/keys", "--owner box`"),
        ("DELETE /v1/buckets/box?recursive=true", "--owner box`"),
    ],
)
def test_the_advice_for_a_bucket_works(store, line, advice):
    message = store.refusal(line)
    assert advice in message
    store.follow(message)
    assert store.as_app(line).status < 300


@pytest.mark.parametrize("has_policy", [False, True])
def test_a_writer_may_publish_only_its_own_folder_and_keeps_its_policy(store, has_policy):
    store.succeed("key allow app --write 'box/in*/'")
    store.succeed("key allow app --write box/inner/")
    if has_policy:
        store.set_policy(document(allow("GetObject", "box/a")))
    message = store.refusal("PUT /box/in*/new", PUBLIC_READ)
    assert "may not set the ACL of this file" in message
    assert "--owner" not in message
    store.follow(message)
    for name in ("new", "next"):
        assert store.as_app(f"PUT /box/in*/{name}", PUBLIC_READ).status == 200
        assert store.ask("GET", f"/box/in*/{name}").status == 200
    for line in ("PUT /box/a?acl", "PUT /box/inner/new", "DELETE /box"):
        assert store.as_app(line, PUBLIC_READ).status == 403
    assert store.as_app("GET /box/a").status == (200 if has_policy else 403)


def test_the_command_covers_the_folder_also_for_an_id_like_an_option(store):
    store.make_key("odd", id="-odd", secret="odd-secret")
    key = {"Authorization": "Bearer -odd.odd-secret"}
    command = store.refusal("PUT /box/in/a", key).split("`")[1]
    store.succeed(command.removeprefix("dynamo "))
    assert store.as_app("PUT /box/in/b", key).status == 200
    assert store.as_app("PUT /box/inner", key).status == 403


def test_an_imported_policy_is_not_to_be_replaced(store):
    policies = {"p": json.dumps(document(allow("PutObject", "box/*")))}
    imported = {"secret": "app-secret", "user": "ann", "policies": policies}
    assert store.rest("PUT", "/v1/keys/app/import", imported).status == 200
    message = store.refusal("GET /box?acl")
    assert "dynamo key policy" not in message
    store.follow(message)
    assert store.as_app("GET /box?acl").status == 200


def test_no_grant_is_advised_against_a_deny(store):
    store.set_policy(document(deny("PutObject", "box/*")))
    assert store.refusal("PUT /box/a") == "The access key 'app' may not change this file."


def test_the_advice_does_not_reveal_whether_a_file_exists(store):
    is_secret = {"StringEquals": {"s3:ExistingObjectTag/kind": "secret"}}
    store.set_policy(document(deny("GetObject", "box/*", Condition=is_secret)))
    for_missing_file = store.refusal("GET /box/new")
    headers = {"Authorization": f"Bearer {OWNER}", "x-amz-tagging": "kind=secret"}
    assert store.ask("PUT", "/box/new", b"x", headers).status == 200
    assert store.refusal("GET /box/new") == for_missing_file


def test_a_refused_creation_names_both_permissions(store):
    message = store.refusal("PUT /new")
    assert "s3:CreateBucket" in message
    assert "--create-buckets" in message


def test_a_bucket_with_only_old_versions_names_the_command_that_deletes_it(store):
    store.succeed("bucket set box --versioning on")
    assert store.s3("DELETE", "/box/a", token=OWNER).status == 204
    message = store.s3("DELETE", "/box", token=OWNER).text("Message")
    assert "Old versions" in message
    store.succeed(message.split("`")[1].removeprefix("dynamo ") + " --yes")
    assert store.s3("GET", "/box", token=OWNER).status == 404


def test_a_wrong_signature_names_the_signed_headers_without_their_values(store):
    now = store.cluster.nodes["n1"].kernel.coordinator.wall_ms() / 1000
    signer = Signer("owner", "the-secret", "localhost")
    headers = signer.headers("GET", "/box/a", headers={"x-tenant": "signed"}, now=now)
    message = store.ask("GET", "/box/a", b"", {**headers, "x-tenant": "rewritten"}).text("Message")
    assert message.endswith("has signed host, x-amz-content-sha256, x-amz-date and x-tenant.")
    assert "rewritten" not in message
    link = signer.link("GET", "/box/a", now).replace("Headers=host", "Headers=host%3B%1B%3C")
    assert store.ask("GET", link).text("Message").endswith("has signed host and \\x1b<.")


def test_the_advice_for_a_prefix_without_a_slash_is_not_the_whole_bucket(store):
    message = store.refusal("GET /box?prefix=customer-17")
    assert "a final slash, and the read permission" in message
    assert "--read box/customer-17/`" in message
    store.follow(message)
    assert store.as_app("GET /box?prefix=customer-17/").status == 200
