"""A restore reaches the saved mirrors and webhooks, or opens files, only if it is told to."""

import pytest
from click.testing import CliRunner

from dynamo.cli.root import root
from dynamo.client.failure import EXIT_USAGE, Failure
from tests.features.backup.conftest import Operator
from tests.support.receiver import URL, Receiver, notification, rule
from tests.support.s3 import ADMIN, BUCKET
from tests.support.sites import Site, settle
from tests.support.varied_store import VariedStore


@pytest.fixture
def far(old: Operator) -> Site:
    """Return the mirror of a bucket that is saved in `dir`."""
    site = Site(old.s3, 3)
    old.s3.put("saved")
    old.s3.mirror_to(site)
    settle(old.s3)
    old.run("make dir")
    return site


def refuse(operator: Operator, words: str) -> str:
    message = operator.run(words, EXIT_USAGE).stderr
    assert set(operator.asked) <= {"catalog", "records"}
    return message


def run_command(operator: Operator, words: str) -> None:
    result = CliRunner().invoke(root, words.split(), obj=operator, catch_exceptions=False)
    assert result.exit_code == 0, result.output


@pytest.mark.parametrize("words", ["", "--yes", f"{BUCKET}/s", f"{BUCKET} --as {BUCKET}"])
def test_a_mirror_needs_a_choice(far, new, words):
    message = refuse(new, f"restore dir {words}")
    assert all(text in message for text in (BUCKET, "add --passive", "add --active"))


def test_a_webhook_needs_a_choice(old, new):
    Receiver(old.s3.cluster.network)
    VariedStore(old.send, ADMIN).do("", "PUT", "/v1/webhooks/hook", {"url": URL})
    assert old.s3.ask("PUT", f"/{BUCKET}?notification", notification(rule())).status == 200
    old.run("make dir")
    assert "add --passive" in refuse(new, "restore dir --yes")
    assert "exclude each other" in refuse(new, "restore dir --passive --active")
    new.run("restore dir --active")
    assert "`dynamo webhook rm BUCKET`" in refuse(new, "restore dir --passive")
    run_command(new, f"webhook rm {BUCKET} --yes")
    new.run("restore dir --passive")


def test_a_restore_that_starts_no_mirror_needs_no_choice(old, far, new):
    assert "add --passive" in new.run("restore dir --dry-run").stderr
    assert new.counts(f"restore dir {BUCKET} --as copy") == {"restored": 1}
    assert old.counts("restore dir") == {"same": 1}
    assert old.counts("restore dir --passive") == {"same": 1}


def test_a_resumed_or_repeated_restore_needs_the_choice_again(far, new):
    def interrupt(route: str, body: bytes) -> None:
        if route == "finish":
            raise Failure("Interrupted.")

    new.before = interrupt
    new.run("restore dir --passive", 1)
    new.before = lambda route, body: None
    refuse(new, "restore dir")
    assert "mirrors are left out" in new.run("restore dir --passive").stderr
    refuse(new, "restore dir")
    new.run("restore dir --passive")
    assert "does not start its saved mirrors" in new.run("restore dir --active").stderr


def test_passive_does_not_pretend_to_stop_a_running_mirror(far, new):
    assert "mirrors are now active" in new.run("restore dir --active").stderr
    message = refuse(new, "restore dir --passive")
    assert "already active" in message
    new.run("restore dir --active")
    assert "`dynamo mirror rm BUCKET`" in message
    run_command(new, f"mirror rm {BUCKET}")
    new.run("restore dir --passive")


def test_the_admin_token_alone_resumes_a_restored_mirror(far, new):
    """The guide to recovery leaves no key in the login."""
    new.run("restore dir --active")
    run_command(new, f"mirror resume {BUCKET} --fetch --yes")


@pytest.mark.parametrize("words", ["restore dir", f"restore dir {BUCKET} --as copy"])
def test_an_open_node_gets_protected_files_only_with_yes(words):
    old = Operator(Site(access="keys", cluster={"admin_token": ADMIN, "secret": "Old+1" * 32}))
    store = VariedStore(old.send, ADMIN)
    store.do("admin", "PUT", f"/v1/buckets/{BUCKET}", {})
    old.run("make dir")
    new = Operator(Site(old.s3, 2))
    message = refuse(new, words)
    assert "`access: keys`" in message
    assert "add --yes" in message
    new.run(f"{words} --dry-run")
    new.run(f"{words} --yes")
