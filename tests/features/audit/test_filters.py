"""The filters of a search accept what the command and the console print."""

import pytest

from dynamo.api.audit import AuditEntry
from dynamo.features.audit.filters import read_period
from dynamo.features.audit.rules import AuditQuery
from dynamo.features.audit.segments import AuditSegmentStore
from dynamo.runtime.folder import MemoryFolder
from tests.features.audit.test_audit import Audited
from tests.support.s3 import API_PORT

KEY_ID = "DKABCDEFGHIJKLMNOPQRST"
ENTRY = AuditEntry(
    number=1,
    key=KEY_ID,
    name="my app",
    subject="ann",
    issuer_name="Keycloak",
    display_name="Ann B",
    address="",
    action="DeleteObject",
    target="",
    file="box/a\n",
    version="v1",
    outcome="done",
    status=204,
    kind="delete",
)


def is_found(query: AuditQuery) -> bool:
    log = AuditSegmentStore(MemoryFolder(), 100_000)
    log.append([ENTRY])
    return bool(log.search(query, 1))


@pytest.mark.parametrize(
    "client",
    [
        *("DKABCDEF", "DKABCDEF…", "DKABCDEF...", "my app (DKABCDEF…)", f"my app ({KEY_ID})"),
        *(f"my app {KEY_ID}", "ann at Keycloak (Ann B)"),
        "ann at Keycloak (Ann B) as my app (DKABCDEF…)",
    ],
)
def test_a_client_is_found_as_it_is_printed(client: str) -> None:
    assert is_found(AuditQuery(key=client))
    assert not is_found(AuditQuery(key=client.replace("DKAB", "DKXY").replace("ann", "bob")))


@pytest.mark.parametrize("path", ["box/a\n", r"box/a\n", r"box/a\n (v1)"])
def test_a_file_is_found_as_it_is_printed(path: str) -> None:
    assert is_found(AuditQuery(file=path))
    assert not is_found(AuditQuery(file=f"{path} (v2)"))


def test_a_day_or_minute_that_is_both_limits_means_all_of_it() -> None:
    def measure(since: str, until: str) -> int:
        period = read_period({"since": since, "until": until}, 1.8e9, is_local=True)
        return period["until"] - period["since"]

    assert measure("2027-01-02", "2 Jan 2027") == 86_399_999
    assert measure("14:30", "14:30") == 59_999
    assert measure("2027-01-02", "2027-01-03") == 86_400_000


def test_the_route_takes_urls_and_returns_the_words_of_the_command() -> None:
    store = Audited(1)
    store.app("DELETE", "/v1/buckets/box/objects/a", port=API_PORT)
    for path in ("s3://box/a", "/v1/buckets/box/objects/a"):
        assert store.told(f"file={path}", "action_text", "target_text") == [("delete", "box/a")]
