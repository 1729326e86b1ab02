"""Creation dates that move, and settings that change during a finish."""

import json

import pytest

from dynamo.cli.migrate.engine import creation_date
from dynamo.cli.migrate.rules.documents import has_same_settings
from dynamo.features.migration.rules.protocol import SourceSettings
from tests.features.migration.stage import URL, Migration


@pytest.fixture
def other(plain):
    """Return a migration from another store than MinIO, which has copied four files."""
    plain.minio.is_minio = False
    for key in "abcd":
        plain.minio.put(f"box/{key}", b"1")
    plain.run()
    return plain


def recreate(migration):
    migration.minio.add_bucket("box")
    migration.minio.put("box/a", b"2")


def test_a_moved_date_needs_no_question_if_no_copy_is_lost(other):
    other.minio.buckets["box"].created_ms += 1
    other.minio.put("box/e", b"1")
    assert "creation date" not in other.invoke("migrate", URL).output
    other.minio.erase("box/a")
    other.invoke("migrate", URL)
    other.assert_equal()


def test_a_moved_date_is_confirmed_with_the_number_of_lost_copies(other):
    other.minio.buckets["box"].created_ms += 1
    other.minio.erase("box/a")
    other.minio.put("box/b", b"2")
    assert "2 of the 4 copies" in other.run("--dry-run")
    assert "2 of the 4 copies" in other.invoke("migrate", URL, status=1).output
    assert len(other.list_versions()) == 4
    assert "2 of the 4 copies here. Confirmed by --yes." in other.run("--finish")
    other.assert_equal()


@pytest.mark.parametrize("is_during_run", [False, True])
def test_only_a_person_gives_up_the_copies_of_a_recreated_bucket(other, monkeypatch, is_during_run):
    copies = other.list_versions()
    if is_during_run:
        other.operator.before = lambda route, body: route == "begin" and recreate(other)
    else:
        recreate(other)
    assert "4 of the 4 copies" in other.run("--finish --accept-loss", status=1)
    other.operator.before = lambda route, body: None
    other.run(status=1)
    assert other.list_versions() == copies
    monkeypatch.setattr(creation_date, "_confirm", lambda question: "4 of the 4" in question)
    other.invoke("migrate", URL)
    other.assert_equal()


def test_a_bucket_that_is_recreated_after_its_listing_is_not_taken_as_confirmed(other):
    copies = other.list_versions()
    other.minio.alter = lambda line, _: recreate(other) if "uploads" in line else None
    other.run()
    other.minio.alter = lambda line, _: None
    other.run(status=1)
    assert other.list_versions() == copies


def test_a_date_may_move_during_the_finish(other):
    other.minio.erase("box/a")

    def move(line, reply):
        other.minio.buckets["box"].created_ms += 1

    other.minio.alter = move
    other.run("--finish")
    other.assert_equal()


def test_a_run_that_was_overtaken_during_the_question_changes_nothing(other, monkeypatch):
    other.minio.buckets["box"].created_ms += 1
    other.minio.erase("box/a")

    def overtake(question):
        other.minio.put("box/a", b"2")
        return Migration(other.site, other.minio).run()

    monkeypatch.setattr(creation_date, "_confirm", overtake)
    assert "A later run" in other.invoke("migrate", URL, status=1).output
    other.assert_equal()


@pytest.mark.parametrize("is_minio", [True, False])
def test_an_unknown_date_neither_ends_a_migration_nor_replaces_a_known_one(plain, is_minio):
    plain.minio.is_minio = is_minio
    plain.minio.put("box/a", b"1")
    for date_ms in (0, 5000, 0):
        plain.minio.buckets["box"].created_ms = date_ms
        plain.run()
    recreate(plain)
    assert "created again" in plain.run(status=1)


def make_policy(*statements):
    fields = [{"Effect": effect, "Resource": list(names)} for effect, names in statements]
    return json.dumps({"Statement": fields})


def make_list(root, *pairs):
    items = "".join(f"<Item><Key>{key}</Key><Value>{value}</Value></Item>" for key, value in pairs)
    return f"<{root}>{items}</{root}>"


@pytest.mark.parametrize(
    ("first", "second", "is_same"),
    [
        (
            make_policy(("Allow", "ab"), ("Deny", "c")),
            make_policy(("Deny", "c"), ("Allow", "ba")),
            True,
        ),
        (
            make_policy(("Allow", "a"), ("Deny", "b")),
            make_policy(("Deny", "a"), ("Allow", "b")),
            False,
        ),
        (make_list("Tags", "a1", "b2"), make_list("Tags", "b2", "a1"), True),
        (make_list("Tags", "a1", "b2"), make_list("Tags", "a2", "b1"), False),
        (make_list("RoutingRules", "a1", "b2"), make_list("RoutingRules", "b2", "a1"), False),
        ("neither", "nor", False),
    ],
)
def test_settings_may_differ_only_in_the_order_of_siblings(first, second, is_same):
    settings = (SourceSettings({"name": text.encode()}) for text in (first, second))
    assert has_same_settings(*settings) == is_same
