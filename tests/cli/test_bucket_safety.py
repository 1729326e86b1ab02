"""The bucket subcommands that discard or restore data."""

from types import SimpleNamespace

import pytest

from tests.support.scripted_node import ScriptedNode, problem, run_command

LATEST = ("bucket", "set", "photos", "--conflicts", "latest")


@pytest.mark.parametrize(("typed", "changes"), [("n\n", 0), ("y\n", 1)])
def test_discarding_siblings_asks_on_a_terminal(
    store: ScriptedNode, monkeypatch: pytest.MonkeyPatch, typed: str, changes: int
) -> None:
    terminal = SimpleNamespace(isatty=lambda: True)
    monkeypatch.setattr(
        "dynamo.cli.support.session.sys", SimpleNamespace(stdin=terminal, stderr=terminal)
    )
    assert "Continue?" in run_command(*LATEST, url=store.url, input=typed).stderr
    assert len(store.requests("PATCH")) == changes


def test_a_script_that_discards_siblings_needs_yes(store: ScriptedNode) -> None:
    refusal = run_command(*LATEST, "--versioning", "on", url=store.url)
    assert (refusal.exit_code, store.requests("PATCH"), store.requests("PUT")) == (2, [], [])
    assert "add --yes" in refusal.stderr
    result = run_command(*LATEST, "--yes", "--json", url=store.url)
    assert (result.exit_code, len(store.requests("PATCH"))) == (0, 1)
    assert "siblings" in result.stderr


def test_undelete_explains_a_name_in_use(store: ScriptedNode) -> None:
    store.prepare("POST /v1/deleted-buckets/photos/undelete", problem(409, "bucket_exists", "No."))
    result = run_command("bucket", "undelete", "photos", url=store.url)
    assert result.exit_code == 1
    assert "--id" in result.stderr
