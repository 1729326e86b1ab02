"""Clients that may use only a part of a bucket: the commands, the errors and `/v1/access`."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import Result

from dynamo.features.access.rules.reach import CANDIDATES_MAX
from tests.features.access.policies import allow, deny, document
from tests.features.identity.oidc_store import OidcStore
from tests.support.keyed_store import APP, ROOT
from tests.support.s3 import ADMIN
from tests.support.scripted_node import run_command, scripted_node

FILES = ("ann", "ann/a", "bob/b")


class Office(OidcStore):
    """The bucket "box" has `FILES`. Everybody in the group "staff" may act as the key "app"."""

    def __init__(self, url: str) -> None:
        super().__init__()
        self.url = url
        self.trust("app", groups="staff")
        for key in FILES:
            assert self.call(ROOT, f"PUT /box/{key}", b"text").status == 200

    def grant(self, prefix: str, *rights: str) -> None:
        for right in rights:
            body = {"right": right, "prefix": prefix or None, "raw_prefix": True}
            assert self.call(ADMIN, "PUT /v1/buckets/box/keys/app", body).status == 200

    def staff(self, subject: str = "ann") -> str:
        return self.start_session(role="app", sub=subject, groups=["staff"])

    def dynamo(self, line: str, credential: str = APP) -> Result:
        variable = "DYNAMO_ADMIN_TOKEN" if credential == ADMIN else "DYNAMO_KEY"
        return run_command(*line.split(), url=self.url, env={variable: credential})

    def files(self) -> list[str]:
        return [key for key in FILES if self.call(ROOT, f"GET /box/{key}").status == 200]

    def access(self, credential: str = APP) -> dict:
        return json.loads(self.call(credential, "GET /v1/access").body)

    def folders(self, credential: str = APP) -> list[tuple]:
        return [tuple(folder.values()) for folder in self.access(credential)["folders"]]


def listing(prefix: str) -> dict:
    return allow("ListBucket", "box", Condition={"StringLike": {"s3:prefix": prefix}})


PRIVATE_FOLDERS = (
    allow("GetObject PutObject DeleteObject", "box/${idp:sub}/*"),
    listing("${idp:sub}/*"),
)


@pytest.fixture
def office(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Office]:
    monkeypatch.chdir(tmp_path)
    for name in ("XDG_STATE_HOME", "XDG_CONFIG_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    with scripted_node() as server:
        server.real = Office(server.url)
        yield server.real


@pytest.mark.parametrize("by_policy", [False, True])
@pytest.mark.long
def test_the_own_folder_needs_no_slash(office: Office, by_policy: bool) -> None:
    if by_policy:
        office.set_policy(*PRIVATE_FOLDERS)
    else:
        office.grant("ann/", "read", "write")
    ann = office.staff() if by_policy else APP
    assert office.dynamo("ls box/ann", ann).stdout.endswith("  a\n")
    assert office.dynamo("cp -r box/ann ./copy", ann).exit_code == 0
    assert Path("copy/a").read_text() == "text"
    assert office.dynamo("rm -r box/ann --dry-run", ann).stdout == "box/ann/a\n"
    for line in ("rm box/ann --yes", "cp box/ann ./file"):
        result = office.dynamo(line, ann)
        assert (result.exit_code, "-r" in result.stderr) == (2, True), line
    for path in ("box/bob", "box/bob/", "box/bob/b", "box/absent"):
        for command in ("ls", "rm -r --yes", "rm -r --dry-run"):
            assert office.dynamo(f"{command} {path}", ann).exit_code == 4, (command, path)
        assert office.dynamo(f"cp -r {path} ./other", ann).exit_code == 4, path
    for line in ("rm box/bob/b", "rm box/ann/a box/bob/b", "rm box/bob"):
        assert office.dynamo(line, ann).exit_code == 4, line
    assert office.files() == list(FILES)
    assert office.dynamo("rm -r box/ann --yes", ann).exit_code == 0
    assert office.files() == ["ann", "bob/b"]
    for line in ("ls box/ann", "rm -r box/ann --yes"):  # The file of this name stays refused.
        result = office.dynamo(line, ann)
        assert (result.exit_code, "There are no files in box/ann/." in result.stderr) == (4, True)


def test_a_file_is_used_although_the_folder_of_its_name_is_refused(office: Office) -> None:
    office.set_policy(allow("GetObject DeleteObject", "box/ann", "box/absent"), listing("ann"))
    for line in ("ls box/ann", "cp -r box/ann ./copy"):
        result = office.dynamo(line)
        assert (result.exit_code, result.stderr.count("may not list box/ann/")) == (0, 1), line
    assert Path("copy").read_text() == "text"
    for line in ("cp box/absent ./copy", "rm box/absent"):
        assert office.dynamo(line).exit_code == 3, line
    result = office.dynamo("rm -r box/ann")
    assert (result.exit_code, "only the file box/ann" in result.stderr) == (0, True)
    assert office.files() == ["ann/a", "bob/b"]


def test_a_key_that_cannot_read_deletes_a_file_but_no_folder(office: Office) -> None:
    office.grant("", "write")
    assert office.dynamo("rm -r box/ann --yes").exit_code == 4
    result = office.dynamo("rm box/ann --dry-run")
    assert (result.exit_code, result.stdout, "unknown" in result.stderr) == (0, "box/ann\n", True)
    assert office.files() == list(FILES)
    result = office.dynamo("rm box/ann")
    assert (result.exit_code, "unknown whether it existed" in result.stderr) == (0, True)
    assert office.files() == ["ann/a", "bob/b"]
    result = office.dynamo("rm box/bob box/ann/a")
    assert (result.exit_code, "A folder of that name stays" in result.stderr) == (0, True)
    assert office.files() == ["bob/b"]


def test_a_file_with_the_name_of_a_folder_is_not_skipped_silently(office: Office) -> None:
    office.set_policy(allow("*", "box/ann/*"), listing("ann/*"))
    for line in ("ls {}", "cp -r {} ./copy", "rm -r {} --dry-run"):
        for path, count in (("box/ann", 1), ("box/ann/", 0)):
            result = office.dynamo(line.format(path))
            assert (result.exit_code, result.stderr.count("only the folder")) == (0, count), line
    office.set_policy(allow("GetObject", "box/*"), listing("ann/*"))
    result = office.dynamo("cp -r box/ann ./other")
    assert (result.exit_code, "A folder has the same name" in result.stderr) == (1, True)
    assert Path("other/a").read_text() == "text"


@pytest.mark.parametrize("line", ["ls box/ann/", "cat box/ann/a", "restore box/ann/"])
def test_the_admin_is_told_how_to_get_access_to_files(office: Office, line: str) -> None:
    result = office.dynamo(line, ADMIN)
    assert result.exit_code == 4
    assert "That needs an access key. `dynamo key make" in result.stderr


def test_a_refused_listing_of_uploads_is_not_called_a_change(office: Office) -> None:
    office.grant("ann/", "write")
    assert "may not list these unfinished uploads" in office.dynamo("uploads ls box/ann").stderr


@pytest.mark.parametrize("route", ["/box?", "/box?versions&", "/v1/buckets/box/objects?"])
def test_a_refused_listing_names_its_prefix(office: Office, route: str) -> None:
    office.grant("ann/", "read")
    action = " with s3:ListBucketVersions" if "versions" in route else ""
    for prefix, words in (
        ("", f"this bucket{action}."),
        ("bob/", "'box/bob/'."),
        ("ann", "'box/ann', only the folder 'box/ann/'."),
    ):
        answer = office.call(APP, f"GET {route}prefix={prefix}")
        message = json.loads(answer.body)["detail"] if "v1" in route else answer.text("Message")
        refusal = message.partition(" That needs")[0]
        assert (answer.status, refusal) == (403, f"The access key 'app' may not list {words}")


def test_each_person_learns_of_their_own_folder(office: Office) -> None:
    shared = (allow("GetObject", "box/team/*", "box/*/public/*", "gone/a/*"), listing("team/*"))
    office.set_policy(*shared, *PRIVATE_FOLDERS)
    team = ("box", "team/", False)
    for subject, prefix in (("new", "new/"), ("a/b", "a%2Fb/"), ("*", "*/")):
        assert office.folders(office.staff(subject)) == [("box", prefix, True), team]
    assert office.folders() == [team]
    office.set_policy(*PRIVATE_FOLDERS, deny("ListBucket", "box"))
    assert office.folders(office.staff()) == []


def test_a_policy_from_minio_names_the_folder_after_its_user(office: Office) -> None:
    office.import_policy(allow("*", "box", "box/home/${aws:username}/*"))
    assert office.folders() == [("box", "home/ann/", True)]


def test_granted_folders_count_unless_the_whole_bucket_is_readable(office: Office) -> None:
    office.grant("ann/", "read", "write")
    office.grant("drop/", "write")
    office.grant("log-", "read")
    assert office.folders() == [("box", "ann/", False)]
    assert office.folders(office.assume(allow("GetObject", "box/*"), parent=APP)) == []
    office.grant("", "read")
    assert office.folders() == []
    assert "folders" not in office.access(ADMIN)


def test_the_number_of_folders_is_limited(office: Office) -> None:
    shared = allow("GetObject", *(f"box/{number}/*" for number in range(100)))
    office.set_policy(shared, listing("?*"), *PRIVATE_FOLDERS)
    folders = office.folders(office.staff())
    assert (len(folders), folders[0]) == (CANDIDATES_MAX, ("box", "ann/", True))


def test_a_key_learns_whether_it_may_create_buckets(office: Office) -> None:
    assert office.access(ROOT)["may_create_buckets"]
    assert not office.access()["may_create_buckets"]
    for statements, is_allowed in (
        (PRIVATE_FOLDERS, False),
        ([allow("*", "box", "box/*")], False),
        ([allow("*", "*")], True),
        ([allow("CreateBucket", "team-*")], True),
        ([allow("CreateBucket", "home-${idp:sub}")], True),
        ([allow("*", "*"), deny("CreateBucket", "*")], False),
    ):
        office.set_policy(*statements)
        assert office.access(office.staff())["may_create_buckets"] is is_allowed, statements


@pytest.mark.parametrize(
    ("mistake", "words"),
    [
        ({"Effect": "allow"}, "The Effect must be Allow or Deny, not 'allow'."),
        ({"Action": "s3:Fly"}, "The policy has an unknown Action: 's3:Fly'."),
    ],
)
def test_the_error_of_a_policy_names_the_statement(office: Office, mistake: dict, words: str):
    statements = [allow("GetObject", "box/*"), allow("GetObject", "box/*", Sid="Read") | mistake]
    expected = f"In statement 2 ('Read'): {words}"
    answer = office.call(ADMIN, "PUT /v1/keys/app/policy", document(*statements))
    assert json.loads(answer.body)["detail"] == expected
    policy = document(*({"Principal": "*", **statement} for statement in statements))
    assert office.call(ROOT, "PUT /box?policy", policy).text("Message") == expected


def test_a_key_without_permissions_is_advised_a_policy_too(office: Office) -> None:
    advice = office.dynamo("key make people --id people", ADMIN).stderr
    assert "dynamo key policy people FILE" in advice
    assert "For private folders, use only a policy." in advice
