"""Random grants, revocations, rotations, backups and restores, compared with a model.

Real nodes answer each request. The model is a set of facts, and knows no stamps or tombstones.
"""

import json
import os
import shutil
from contextlib import nullcontext
from random import Random
from typing import NamedTuple

import pytest

from tests.features.backup.secured import BLOCK, SECRET, Secured, catalogs_of_release_0_4, statement

SEEDS = int(os.environ.get("RESTORE_SEEDS", "8"))
KEYS, BUCKETS = ("root", "app", "job"), ("shop", "logs")
OF_KEYS = ("secret", "key Allow", "key Deny")
RESTRICTIONS = ("key Deny", "bucket Deny", "block")


class Fact(NamedTuple):
    kind: str
    key: str = ""
    value: str = ""
    """A secret, a bucket, or "*" for all buckets."""

    @property
    def scope(self):
        """The key or the bucket with which this fact is restored."""
        return self.key if self.kind in OF_KEYS or self.value == "*" else self.value


BOOTSTRAP = {Fact("secret", "root", SECRET), Fact("grant", "root", "*")}


def may_read(facts, key, secret, bucket, file):
    kinds = {f.kind for f in facts if f.key in ("", key) and f.value in ("*", bucket)}
    if (key and Fact("secret", key, secret) not in facts) or kinds & {"key Deny", "bucket Deny"}:
        return False
    by_acl = file == "shared" and "acl" in kinds and "block" not in kinds
    return by_acl or bool(kinds & {"grant", "public", "key Allow", "bucket Allow"})


def limit(granted, latest):
    """Return what was granted, less what `latest` has revoked. A rotation replaces the secret."""
    return {f for f in latest if f in granted or f.kind in ("secret", *RESTRICTIONS)}


class Trial:
    def __init__(self, seed):
        self.rng, self.site = Random(seed), Secured()
        self.facts = BOOTSTRAP | {Fact("acl", "", bucket) for bucket in BUCKETS}
        self.logins = [("", ""), ("root", SECRET)]
        self.snapshots, self.copies, self.newest_folder = [], 0, 0
        for bucket in BUCKETS:
            self.site.make_bucket(bucket)

    def change(self):
        """Make a random change in the cluster and in the model."""
        rng, site = self.rng, self.site
        key, bucket, roll = rng.choice(KEYS), rng.choice(BUCKETS), rng.random()
        secrets = {f for f in self.facts if f[:2] == ("secret", key)}
        if not secrets or roll < 0.1:
            secret = f"secret-{len(self.logins)}"
            (site.rotate if secrets else site.make_key)(key, secret)
            self.logins.append((key, secret))
            self.facts = self.facts - secrets | {Fact("secret", key, secret)}
        elif roll < 0.17:
            for fact in sorted(f for f in self.facts if f.key == key and "bucket" in f.kind):
                self.toggle(fact)
            site.admin("DELETE", f"/v1/keys/{key}")
            self.facts = {fact for fact in self.facts if fact.key != key}
        elif roll < 0.45 and (present := sorted(f for f in self.facts if f.kind != "secret")):
            self.toggle(rng.choice(present))
        elif roll < 0.55:
            self.toggle(Fact(rng.choice(("public", "block")), "", bucket))
        elif roll < 0.67:
            self.toggle(Fact(rng.choice(("bucket Allow", "bucket Deny")), key, bucket))
        else:
            kind = rng.choice(("grant", "grant", "key Allow", "key Deny"))
            self.toggle(Fact(kind, key, rng.choice((bucket, bucket, "*"))))

    def toggle(self, fact):
        self.facts = facts = self.facts ^ {fact}
        site, (kind, key, bucket), is_set = self.site, fact, fact in facts
        if kind == "grant":
            site.set_grant(bucket, key, is_set)
        elif kind == "public":
            site.set_public(bucket, is_set)
        elif kind == "acl":
            site.owner("PUT", f"/{bucket}/shared?acl", b"", {"x-amz-acl": "private"})
        elif kind == "block":
            site.owner(
                "PUT" if is_set else "DELETE", f"/{bucket}?publicAccessBlock", BLOCK * is_set
            )
        elif kind.startswith("key"):
            found = sorted(f for f in facts if f.kind.startswith("key") and f.key == key)
            rules = (statement(f.kind.split()[1], f"{f.value}/*") for f in found)
            site.set_policy(f"/v1/keys/{key}/policy", *rules)
        else:
            found = sorted(f for f in facts if f.kind.startswith("bucket") and f.value == bucket)
            rules = (statement(f.kind.split()[1], f"{bucket}/*", f.key) for f in found)
            site.set_policy(f"/{bucket}?policy", *rules)

    def back_up(self, changes):
        """Add a snapshot, and keep a copy of the folder that will lack the later ones."""
        for _ in range(changes):
            self.change()
        self.snapshots.append((self.site.snapshot(), self.facts))
        shutil.copytree("dir", f"dir{len(self.snapshots) - 1}")

    def check(self, facts, names, *, is_exact=False):
        """`names` maps buckets in the cluster to those in the model."""
        for name, bucket in names.items():
            for login in self.logins:
                for file in ("private", "shared"):
                    expected = may_read(facts, *login, bucket, file)
                    if is_exact or not expected:
                        found = self.site.can_read(f"{name}/{file}", *login)
                        assert found == expected, (login, name, file, sorted(facts))

    def restore(self, oldest_folder=0):
        """Restore a random part. Return the buckets, and the facts and folder of the snapshot."""
        rng, bucket = self.rng, self.rng.choice(BUCKETS)
        folder = rng.randrange(oldest_folder, len(self.snapshots))
        time, facts = rng.choice(self.snapshots[: folder + 1])
        self.copies += 1
        part, names = rng.choice(
            [
                ("", {name: name for name in BUCKETS}),
                (bucket, {bucket: bucket}),
                (f"{bucket} --public --as copy{self.copies}", {f"copy{self.copies}": bucket}),
            ]
        )
        words = f"restore dir{folder} {part} --as-of {time} --overwrite --yes"
        if folder < self.newest_folder:
            assert "is outdated" in self.site.run(words.removesuffix("--yes"), 2).stderr
        self.newest_folder = max(self.newest_folder, folder)
        print(words, self.site.run(words).stderr)
        return names, facts, folder

    def recover(self):
        """Lose the cluster, and restore in any order into one with the original configuration."""
        self.site.s3.cluster.up[0].kill()
        self.site, self.newest_folder = Secured(self.site), 0
        granted, newest = set(BOOTSTRAP), {}
        for _ in range(4):
            names, facts, folder = self.restore()
            granted |= facts
            latest = set()
            # Each key and bucket must heed the newest folder that was used while it existed.
            keys = json.loads(self.site.admin("GET", "/v1/keys").body)["keys"]
            for name, scope in ({key["id"]: key["id"] for key in keys} | names).items():
                newest[name] = max(newest.get(name, 0), folder)
                latest |= {f for f in self.snapshots[newest[name]][1] if f.scope == scope}
            self.check(limit(granted, latest), names)
        print(self.site.run("restore dir --overwrite --yes").stderr)
        self.site.s3.restart()
        self.site.s3.cluster.pass_time(0.5)
        self.check(self.facts, {name: name for name in BUCKETS}, is_exact=True)

    def restore_in_place(self):
        """Revoke what no snapshot knows, delete a bucket, and restore into the same cluster."""
        for fact in sorted(self.facts):
            if fact.kind not in ("secret", "acl", *RESTRICTIONS) and self.rng.random() < 0.5:
                self.toggle(fact)
        self.site.admin("DELETE", f"/v1/buckets/{self.rng.choice(BUCKETS)}?recursive=true")
        for _ in range(3):
            self.check(self.facts, self.restore(len(self.snapshots) - 1)[0])


@pytest.mark.long
@pytest.mark.parametrize("seed", range(SEEDS))
def test_no_restore_widens_access_and_the_newest_snapshot_restores_it_exactly(seed):
    trial = Trial(seed)
    with catalogs_of_release_0_4() if seed % 4 == 3 else nullcontext():
        for changes in (0, 12, 6, 6):
            trial.back_up(changes)
    trial.recover()
    trial.back_up(6)
    if seed % 2:
        trial.recover()
    trial.restore_in_place()
