"""The rules of mirrors: offers between clusters, and the plan for versions in other stores."""

from random import Random
from string import digits
from urllib.parse import urlencode

import pytest
from msgspec.structs import replace

from dynamo.errors import CallersFault
from dynamo.features.mirrors.rules.offer_checks import check_offer
from dynamo.features.mirrors.rules.offers import (
    Offer,
    choose_offer_action,
    choose_stamp,
    is_copied_from,
    is_echo,
    make_attributes,
    make_offer,
)
from dynamo.features.mirrors.rules.version_plan import FOREIGN, MARKER, plan_versions
from dynamo.features.tags.rules import encode_tags
from dynamo.kernel.model.documents import Document, join_documents, text_of
from dynamo.kernel.model.record import make_draft

LONGEST_TAGS = encode_tags((digit + "名" * 127, "値" * 256) for digit in digits)


def take(held, offer, sender, now):
    """Return what a site holds after an offer."""
    step = choose_offer_action(held, offer, sender)
    if step == "join notes":
        return held.change(b"", make_attributes(offer, sender, held.stamp, now))
    if step != "replace":
        return held
    stamp = choose_stamp(held, offer)
    notes = make_attributes(offer, sender, stamp, now)
    fields = {"etag": offer.etag, "stamp": stamp, "deleted": offer.is_deleted, "notes": notes}
    return make_draft(write=b"", size=0, **fields)


def change(held, rng, now):
    """Return what a site holds after a client's change. Its clock may be behind."""
    stamp = max(now - rng.randrange(8), held.stamp + 1 if held else 1)
    kind = rng.choice(["put", "delete", "tag", "expire"] if held and not held.deleted else ["put"])
    if kind == "tag":
        return held.change(b"", (Document("tags", now, f"k={now}"),))
    if kind == "expire":
        return held.removal(b"", now)
    etag = f"{now:x}" if kind == "put" else ""
    return make_draft(write=b"", size=0, etag=etag, stamp=stamp, deleted=kind == "delete")


def seen(held):
    return None if held.deleted else (held.stamp, held.etag, text_of(held.notes, "tags"))


@pytest.mark.parametrize("links", ["ab ba", "ab bc ca", "ab ba bc cb", "ab ac ba bc ca cb"])
def test_sites_converge_despite_late_or_duplicate_offers(links):
    for seed in range(150):
        rng, pairs = Random(seed), links.split()
        sites, made = dict.fromkeys(link[0] for link in pairs), []
        waiting, on_the_way, now = set(), [], 10
        while len(made) < 12 or waiting or on_the_way:
            now, dice = now + 1, rng.random()
            assert now < 3000, "the offers do not end"
            if dice < 0.2 and len(made) < 12:
                name = rng.choice(list(sites))
                state = change(sites[name], rng, now)
                made.append(state)
            elif dice < 0.6 and waiting:
                waiting.remove(link := rng.choice(sorted(waiting)))
                offer = make_offer("file", "null", sites[link[0]])
                if not is_echo(sites[link[0]], offer, link[1]):
                    on_the_way += [(link, offer)] * rng.choice([1, 1, 2])
                continue
            elif on_the_way:
                (sender, name), offer = on_the_way.pop(rng.randrange(len(on_the_way)))
                state = take(sites[name], offer, sender, now)
            else:
                continue
            if state is not sites[name]:
                sites[name] = state
                waiting |= {link for link in pairs if link[0] == name}
        newest = max(made, key=lambda version: (version.stamp, version.etag, version.deleted))
        notes = join_documents(*(each.notes for each in made if each.place == newest.place))
        assert {seen(held) for held in sites.values()} == {seen(replace(newest, notes=notes))}, seed


def test_sender_can_retract_a_version_only_explicitly():
    newer = Offer(key="file", version_id="null", stamp=9, etag="bb")
    older = replace(newer, stamp=5, etag="aa")
    held = take(None, newer, "a", 20)
    assert (is_copied_from(held, "a"), is_copied_from(held, "b")) == (True, False)
    assert not is_copied_from(held.removal(b"", 21), "a")
    assert (
        choose_offer_action(held, older, "a")
        == choose_offer_action(held, replace(older, over=8), "a")
        == "keep newer"
    )
    held = take(held, replace(older, over=9), "a", 21)
    assert (held.stamp, held.etag, choose_offer_action(held, older, "a")) == (10, "aa", "nothing")


@pytest.mark.parametrize(
    "wrong",
    [
        {"key": "file\0#0"},
        {"version_id": "../x"},
        {"version_id": "0" * 24},
        {"stamp": 1 << 62},
        {"stamp": 0},
        {"etag": '"\r\n'},
        {"size": 2},
        {"meta": {"a\r\nb": ""}},
        {"meta": {"a\nb": ""}},
        {"meta": {":server": ""}},
        {"meta": {"a:b": ""}},
        {"meta": {"a": "x" * 40_000}},
        {"meta": {"::checksum-crc32": "<>"}},
        {"meta": {"::checksum-\r": "AAAA"}},
        {"meta": {"::history": "1" * 5000}},
        {"meta": {"::content-key": "cluster AAAA"}},
        {"meta": {"::parts": "1 1"}},
        {"meta": {"::parts": "1 1"}, "body": None, "content_id": "x", "part_list": b"\xc1"},
        {"notes": (Document("acl", 0, ""),)},
        {"notes": (Document("tags", 0, "<=>"),)},
        {"notes": (Document("retention", 0, "COMPLIANCE soon"),)},
        {"content_key": b"short"},
        {"is_deleted": True},
    ],
)
def test_invalid_offer_is_rejected(wrong):
    good = Offer(key="file", version_id="null", stamp=1, size=1, body=b"x", meta={"a": "b\nc"})
    check_offer(good, 1000)
    with pytest.raises(CallersFault):
        check_offer(replace(good, **wrong), 1000)


@pytest.mark.parametrize(
    "fields",
    [
        {"meta": {"::an-entry-of-a-later-feature": "a/b=c:d\te"}},
        {"meta": {"::origin": "3sL4kqtJlcpXroDTDmJ.rmSpXd3dIbrHY+MTRCxf3vj/VBH40Nr8X8gdRQBpUMLUo"}},
        {"meta": {"caf\xe9 (1)": "x"}},
        {"etag": "0x8D4BCC2E4835CD0"},
        {"notes": (Document("tags", 0, urlencode({"aws:origin": "a&b"})),)},
        {"notes": (Document("tags", 0, LONGEST_TAGS),)},
    ],
)
def test_what_a_client_or_a_migration_can_store_is_accepted(fields):
    check_offer(Offer(key="file", version_id="null", stamp=1, size=1, body=b"x", **fields), 1000)


def test_an_offer_leaves_out_what_concerns_only_the_request():
    meta = {"::upload-headers": "x-amz-acl=private", "::uploaded": "ObjectCreated:Put 1", "a": "b"}
    version = make_draft(write=b"", size=0, etag="", stamp=1, meta=meta)
    assert make_offer("file", "null", version).meta == {"a": "b"}


def carry_out(here, there, **options):
    plan = plan_versions(here, there, **options)
    return [label for at, label in enumerate(there) if at not in plan.removed] + plan.added


@pytest.mark.parametrize("copies_deletes", [True, False])
@pytest.mark.parametrize("fills_past", [True, False])
def test_one_plan_gives_any_history_the_current_version_and_spares_foreign_ones(
    copies_deletes, fills_past
):
    options = {"copies_deletes": copies_deletes, "fills_past": fills_past}
    for seed in range(1500):
        rng = Random(seed)
        here = [rng.choice([label, label, MARKER]) for label in "abcde" if rng.random() < 0.6]
        there = rng.choices([*"abcdef", MARKER, MARKER, FOREIGN], k=rng.randrange(7))
        after = carry_out(here, there, **options)
        assert carry_out(here, after, **options) == after, seed
        assert after.count(FOREIGN) == there.count(FOREIGN)
        if not copies_deletes:
            contents = [label for label in here if label != MARKER]
            assert after[: len(there)] == there
            assert not contents or after[-1] == contents[-1]
            continue
        assert (after or [MARKER])[-1] == (here or [MARKER])[-1], seed
        if fills_past and here:
            assert [label for label in after if label != FOREIGN] == here, seed


def test_versions_expired_on_the_target_are_not_resent():
    assert plan_versions([*"abcd"], [*"bc"], copies_deletes=True) == (["d"], [])
