"""Makes a release store each kind of data that it knows. Add a step for each new kind."""

import base64
import hashlib
import json
import shutil
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from random import Random
from urllib.parse import quote
from xml.etree import ElementTree

from twisted.internet.threads import deferToThread

from dynamo.features.backup.table_reader import SEGMENT_STATES_MAX
from tests.live.archives.deployment import (
    ADMIN,
    ISSUER_URL,
    MIRROR_PORT,
    PASSPHRASE,
    WEBHOOK_PORT,
    Deployment,
    stop,
)
from tests.live.archives.responses import Exchange, describe_content, list_facts
from tests.support.issuer import key_set
from tests.support.processes import Answer, NoAnswer, gather, until
from tests.support.receiver import notification, rule
from tests.support.releases import BY_NAME, run_python
from tests.support.s3 import customer_key
from tests.support.varied_store import SETTING_XML

MIB = 1024 * 1024
SIZES = {"empty": 0, "small": 100, "separate": 3_000, "chunk": 66_000}
"""A body is stored in its record, in a separate row, or in chunks."""
STRICT = {"conflicts": "latest", "quorum": "strict"}
CART = "/v1/buckets/plain/objects/cart"
COUNTER = "/v1/buckets/latest/objects/counter"
INTERRUPTED = [f"/v1/buckets/missed/objects/{number}" for number in range(24)]
HUGE = "/v1/buckets/huge/objects/file"
CODED = "/v1/buckets/coded/objects/large"
SET_ASIDE = "/v1/buckets/restored/objects/deleted"
MIGRATING = "/v1/buckets/migrating/objects/file"
UNDELIVERED = {"added": b"new", "replaced": b"new", "deleted": None}


def make_body(size: int) -> bytes:
    """Return content that compresses well, but differs from block to block."""
    pattern = Random(size).randbytes(251)
    return (pattern * (size // len(pattern) + 1))[:size]


def make_policy(*statements: dict[str, object]) -> dict[str, object]:
    return {"Version": "2012-10-17", "Statement": statements}


def make_statement(effect: str, resource: str, **more: object) -> dict[str, object]:
    arn = f"arn:aws:s3:::{resource}"
    return {"Effect": effect, "Action": "s3:GetObject", "Resource": arn, **more}


def md5_header(body: bytes) -> dict[str, str]:
    return {"Content-MD5": base64.b64encode(hashlib.md5(body).digest()).decode()}


class Contents:
    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._has = deployment.has
        self._manifest = deployment.manifest
        self._store = deployment.main
        self._cluster = deployment.main.cluster
        self._require = deployment.main.require
        self._send = deployment.main.send
        self._administer = deployment.main.administer
        self._expected: list[Exchange] = []

    async def write(self) -> None:
        """A backup is encrypted and does not compress, so the large files come after it."""
        steps = (
            ("0.1.0", self._add_keys),
            ("0.7.0", self._set_a_file_aside),
            ("first", self._add_files),
            ("0.1.0", self._add_versions),
            ("0.1.0", self._add_locks),
            ("0.1.0", self._add_encrypted_files),
            ("0.1.0", self._add_bucket_settings),
            ("0.2.0", self._write_conditionally),
            ("0.3.0", self._add_deliveries),
            ("0.5.0", self._add_identity_policy),
            ("0.6.0", self._add_issuer),
            ("1.0.0", self._add_observer),
            ("0.4.0", self._back_up),
            ("0.12.0", self._restore_bucket),
            ("0.12.0", self._compact),
            ("0.13.0", self._migrate_buckets),
            ("first", self._add_large_files),
            ("0.1.0", self._add_uploads),
            ("0.4.0", self._add_coded_files),
            ("0.5.0", self._delete_buckets),
            ("0.6.0", self._add_sessions),
            ("0.3.0", self._leave_changes_undelivered),
            ("first", self._record_and_leave_hints),
            ("0.2.0", self._interrupt_conditional_writes),
        )
        for since, step in steps:
            if self._has(since):
                await step()

    def _expect(
        self,
        path: str,
        result: bytes | int = 200,
        headers: Mapping[str, str] = {},
        user: str = "owner",
    ) -> None:
        """Note a request for the manifest, with the content or status that it has to return."""
        fact = describe_content(result) if isinstance(result, bytes) else f"status: {result}"
        self._expected.append(Exchange(user, path, dict(headers), [fact]))

    async def _record(self) -> list[Exchange]:
        recorded = []
        for each in self._expected:
            answer = await self._store.send("GET", each.path, None, each.headers, each.user)
            facts = list_facts(answer)
            assert set(each.facts) <= set(facts), (each, answer.status, answer.body[:300])
            recorded.append(Exchange(each.user, each.path, each.headers, facts))
        return recorded

    async def _put(self, path: str, body: bytes, headers: Mapping[str, str] = {}) -> Answer:
        self._expect(path, body)
        return await self._require("PUT", path, body, headers)

    async def _configure(self, path: str, setting: str, value: str) -> None:
        body = SETTING_XML[setting].format(value).encode()
        await self._require("PUT", f"{path}?{setting}", body, md5_header(body))
        self._expect(f"{path}?{setting}")

    async def _add_key(self, name: str, **fields: object) -> str:
        key = await self._administer("POST", "/v1/keys", {"name": name, **fields})
        self._manifest.credentials[name] = f"{key['id']}.{key['secret']}"
        return key["id"]

    async def _add_keys(self) -> None:
        self._manifest.credentials["admin"] = ADMIN
        await self._add_key("owner", create_buckets=True)
        await self._administer("DELETE", f"/v1/keys/{await self._add_key('revoked')}")
        self._expect("/v1/buckets", 403, user="revoked")

    async def _restart(self, code: Path, *names: str) -> None:
        for name in names:
            node = self._cluster[name]
            if node.running:
                await stop(node)
            node.code = code
            node.start()
            await self._store.wait_for_members()

    async def _purge(self, path: str) -> None:
        async def is_purged() -> bool:
            for name in self._cluster.nodes:
                for line in (await self._cluster.ask(name, "GET", "/metrics")).body.splitlines():
                    is_count = line.startswith((b"dynamo_tombstones ", b"dynamo_tombstones{"))
                    if is_count and float(line.split()[-1]):
                        return False
            return True

        await self._require("DELETE", f"{path}?w=3")
        await until(is_purged, "the tombstones are purged")

    async def _set_a_file_aside(self) -> None:
        """Restore n3 to before a deletion that it must not simply repeat.

        That is the purge of the bucket. Releases that can still share a cluster with 0.7.0 get a
        delete of that release instead, which keeps no journal of deletes.
        """

        async def is_set_aside() -> bool:
            return bool((await self._administer("GET", "/v1/aside?member=n3"))["files"])

        async def has_freed_file() -> bool:
            return (await self._cluster.members("n3"))["n3"]["objects"] == 0

        node, code = self._cluster["n3"], self._deployment.release.code
        await self._require("PUT", "/v1/buckets/restored", STRICT)
        await self._require("PUT", f"{SET_ASIDE}?w=3", make_body(SIZES["chunk"]))
        await stop(node)
        snapshot = shutil.copytree(node.data_dir, node.data_dir.with_suffix(".snapshot"))
        if self._has("1.0.0"):
            await self._restart(code, "n3")
            await self._require("DELETE", "/v1/buckets/restored?purge=true")
            await until(has_freed_file, "n3 has freed the purged bucket")
        else:
            await self._restart(BY_NAME["0.7.0"].code, "n3", "n2", "n1")
            await self._purge(SET_ASIDE)
            await self._restart(code, "n1", "n2")
        await stop(node)
        shutil.rmtree(node.data_dir)
        snapshot.rename(node.data_dir)
        await self._restart(code, "n3")
        await until(is_set_aside, "n3 has set the deleted file aside")
        await self._require("PUT", "/v1/buckets/restored", STRICT)
        self._expect(SET_ASIDE, 404)

    async def _add_files(self) -> None:
        buckets = {"plain": {}, "latest": STRICT, "one": {"n": 1, "quorum": "strict"}}
        metadata = {"Content-Type": "image/png", "X-Dynamo-Meta-Owner": "ada"}
        for name, properties in buckets.items():
            bucket = f"/v1/buckets/{name}"
            await self._require("PUT", bucket, properties)
            for key, size in SIZES.items():
                await self._put(f"{bucket}/objects/{key}", make_body(size), metadata)
            await self._require("PUT", f"{bucket}/objects/deleted", b"deleted")
            await self._require("DELETE", f"{bucket}/objects/deleted")
            self._expect(f"{bucket}/objects/deleted", 404)
            self._expect(f"{bucket}/objects")
            self._expect(bucket)
        for key in ("ä €/😀", "x" * 1024):
            await self._put(f"/v1/buckets/plain/objects/{quote(key)}", key.encode())
        await self._require("PUT", CART, b"empty")
        context = (await self._require("GET", CART)).headers["x-dynamo-context"]
        for body in (b"milk", b"eggs"):
            await self._require("PUT", CART, body, {"X-Dynamo-Context": context})
        self._expect(CART, 300)

    async def _add_versions(self) -> None:
        await self._require("PUT", "/history")
        await self._require("PUT", "/history/file", b"before versioning")
        self._expect("/history/file?versionId=null", b"before versioning")
        await self._configure("/history", "versioning", "Enabled")
        headers = {"x-amz-meta-a": "b", "Cache-Control": "no-cache"}
        for key, size in (("file", SIZES["chunk"]), ("file", 10), ("deleted", 20)):
            answer = await self._require("PUT", f"/history/{key}", make_body(size), headers)
            version_id = answer.headers["x-amz-version-id"]
            self._expect(f"/history/{key}?versionId={version_id}", make_body(size))
        await self._require("DELETE", "/history/deleted")
        await self._configure("/history/file", "tagging", "v")
        self._expect("/history/deleted", 404)
        self._expect("/history?versions")

    async def _add_locks(self) -> None:
        await self._require("PUT", "/locked", b"", {"x-amz-bucket-object-lock-enabled": "true"})
        lock = {
            "x-amz-object-lock-mode": "COMPLIANCE",
            "x-amz-object-lock-retain-until-date": "2099-01-01T00:00:00Z",
        }
        await self._put("/locked/file", b"locked", lock | md5_header(b"locked"))
        await self._configure("/locked/file", "legal-hold", "ON")
        self._expect("/locked/file?retention")
        self._expect("/locked?object-lock")

    async def _add_encrypted_files(self) -> None:
        await self._require("PUT", "/sealed")
        await self._configure("/sealed", "encryption", "AES256")
        await self._put("/sealed/small", b"secret")
        await self._put("/sealed/chunk", make_body(SIZES["chunk"]))
        await self._require("PUT", "/sealed/customer", b"secret", customer_key(1))
        self._expect("/sealed/customer", b"secret", customer_key(1))
        self._expect("/sealed/customer", 400)

    async def _add_bucket_settings(self) -> None:
        await self._require("PUT", "/site")
        for key in ("public", "private"):
            await self._put(f"/site/{key}", key.encode())
        policy = make_policy(make_statement("Allow", "site/public", Principal="*"))
        await self._require("PUT", "/site?policy", policy)
        await self._configure("/site", "cors", "https://example.com")
        await self._configure("/site", "lifecycle", "tmp/")
        await self._configure("/site", "tagging", "v")
        method = "PATCH" if self._has("1.0.0") else "PUT"
        await self._require(method, "/v1/buckets/one", {"public": "read", "max_bytes": 10**9})
        grant = f"/v1/buckets/site/keys/{await self._add_key('guest')}"
        await self._administer("PUT", grant, {"right": "read"})
        self._expect("/site?policy")
        self._expect("/site?acl")
        self._expect("/site/public", b"public", user="anonymous")
        self._expect("/site/private", 403, user="anonymous")
        self._expect("/site/private", b"private", user="guest")
        self._expect("/sealed/small", 403, user="guest")
        if self._has("0.4.0"):
            await self._configure("/site", "website", "index.html")
            grant = f"/v1/keys/{await self._add_key('auditor')}/rights"
            opt_in = {"raw_prefix": True} if self._has("1.0.0") else {}
            await self._administer("PUT", grant, {"right": "read", "prefix": "sm", **opt_in})
            self._expect("/sealed/small", b"secret", user="auditor")
            self._expect("/sealed/chunk", 403, user="auditor")

    async def _write_conditionally(self) -> None:
        answer = await self._put(COUNTER, b"1", {"If-None-Match": "*"})
        self._manifest.tokens["etag"] = answer.headers["etag"]

    async def _add_deliveries(self) -> None:
        await self._deployment.mirror.start()
        await self._require("PUT", "/events")
        await self._configure("/events", "versioning", "Enabled")
        await self._require("PUT", "/events?notification", notification(rule()))
        await self._administer("PUT", "/v1/remotes/far", {"url": f"http://127.0.0.1:{MIRROR_PORT}"})
        await self._administer("POST", "/v1/buckets/events/mirrors", {"remote": "far"})
        files = {"replaced": b"old", "deleted": b"old"}
        for key, body in files.items():
            await self._require("PUT", f"/events/{key}", body)
        await self._deployment.wait_for_deliveries(files)
        self._expect("/events?notification")
        self._expect("/v1/remotes", user="admin")
        if self._has("0.4.0"):
            webhook = {"url": f"http://127.0.0.1:{WEBHOOK_PORT}/", "token": "a-token"}
            await self._administer("PUT", "/v1/webhooks/stored", webhook)
            self._expect("/v1/webhooks", user="admin")

    async def _add_identity_policy(self) -> None:
        policy = make_policy(
            make_statement("Allow", "sealed/*"), make_statement("Deny", "sealed/chunk")
        )
        await self._administer("PUT", f"/v1/keys/{await self._add_key('reader')}/policy", policy)
        self._expect("/sealed/small", b"secret", user="reader")
        self._expect("/sealed/chunk", 403, user="reader")

    async def _add_issuer(self) -> None:
        issuer = {"url": ISSUER_URL, "audiences": ["store"], "keys": json.dumps(key_set(1))}
        await self._administer("PUT", "/v1/issuers/idp", issuer)
        key_id = self._manifest.credentials["reader"].partition(".")[0]
        for subject in ("ann", "bob"):
            trust_rule = {"issuer": "idp", "claims": {"sub": subject}, "key_id": key_id}
            await self._administer("POST", "/v1/trust-rules", trust_rule)

    async def _add_observer(self) -> None:
        await self._add_key("observer", observe=True)
        self._expect("/v1/deleted-buckets", user="observer")
        self._expect("/sealed/small", 403, user="observer")

    async def _add_sessions(self) -> None:
        for subject in ("ann", "bob"):
            self._manifest.credentials[subject] = await self._store.log_in(subject)
        self._expect("/sealed/small", b"secret", user="ann")
        if self._has("0.7.0"):
            await self._administer("POST", "/v1/issuers/idp/logout", {"subject": "bob"})
            self._expect("/v1/buckets/sealed/objects/small", 403, user="bob")

    async def _back_up(self) -> None:
        """Only the release that introduced a costly part of the format gets that part."""
        release = self._deployment.release
        if release.name == "0.4.0":
            await self._put("/v1/buckets/plain/objects/chunks", make_body(MIB + 100))
        if release.name == "0.7.0":
            for _ in range(SEGMENT_STATES_MAX):  # So many revocations need format 2.
                await self._administer("DELETE", f"/v1/keys/{await self._add_key('revoked')}")
        for key in ("full", "incremental"):
            await self._put(f"/history/{key}", key.encode())
            excludes = self._has("1.0.0") and key == "full"
            await self._run_backup_command("make", *(["--exclude", "site"] if excludes else []))
        self._manifest.backed_up = await self._record()

    async def _run_backup_command(self, subcommand: str, *arguments: str) -> None:
        folder = self._deployment.folder
        await deferToThread(
            run_python,
            self._deployment.release.code,
            *("-m", "dynamo.cli", "backup", subcommand, str(folder / "backup"), *arguments),
            DYNAMO_NODE=self._store.entry.url,
            DYNAMO_ADMIN_TOKEN=ADMIN,
            DYNAMO_BACKUP_PASSPHRASE=PASSPHRASE,
            XDG_CONFIG_HOME=str(folder / "home"),
            XDG_STATE_HOME=str(folder / "home"),
        )

    async def _restore_bucket(self) -> None:
        """The bucket records the snapshot."""
        await self._run_backup_command("restore", "history", "--as", "standby", "--yes")
        self._expect("/standby/incremental", b"incremental")

    async def _compact(self) -> None:
        """Free enough pages for a compaction, which writes the meta pages of n2's new database."""
        node = self._cluster["n2"]

        async def has_compacted() -> bool:
            return "Compacted the database" in node.log_text()

        await self._require("PUT", "/v1/buckets/emptied")
        paths = [f"/v1/buckets/emptied/objects/{number}?w=3" for number in range(160)]
        for number, path in enumerate(paths):
            await self._require("PUT", path, make_body(60_000 + number))
        for path in paths:
            await self._require("DELETE", path)
        await self._administer("POST", "/v1/background/compaction/hurry")
        await until(has_compacted, "n2 has compacted its database")

    async def _migrate_buckets(self) -> None:
        """Finish the migration of one bucket, and leave that of another unfinished."""
        source, code = self._deployment.mirror, self._deployment.release.code
        grant = f"/v1/keys/{await self._add_key('writer')}/rights"
        for right in ("read", "write"):
            await self._administer("PUT", grant, {"right": right})
        for name, options in (("migrated", ("--finish",)), ("migrating", ())):
            path = f"/v1/buckets/{name}/objects/file"
            assert (await source.ask("far", "PUT", f"/v1/buckets/{name}", None)).status == 201
            assert (await source.ask("far", "PUT", path, name.encode())).status == 200
            await self._deployment.migrate(code, name, "--yes", *options)
            self._expect(path, name.encode(), user="writer")

    async def _add_large_files(self) -> None:
        """A record with over 128 chunks has a summary. Equal chunks are stored once."""
        await self._put("/v1/buckets/plain/objects/large", make_body(MIB + 200))
        chunk = make_body(4 * MIB if self._has("0.10.0") else MIB)
        await self._require("PUT", "/v1/buckets/huge", {"n": 1})
        await self._require("PUT", HUGE, chunk * 129 + b"end")
        self._expect(HUGE, chunk + b"end", {"Range": f"bytes={128 * len(chunk)}-"})

    async def _upload_parts(self, path: str, *parts: bytes) -> tuple[str, str]:
        """Return the path and the body of the request that completes the upload."""
        begun = ElementTree.fromstring((await self._require("POST", f"{path}?uploads", b"")).body)
        upload, listed = f"{path}?uploadId={begun.findtext('{*}UploadId')}", ""
        for number, part in enumerate(parts, 1):
            answer = await self._require("PUT", f"{upload}&partNumber={number}", part)
            etag = answer.headers["etag"]
            listed += f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
        return upload, f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>"

    async def _add_uploads(self) -> None:
        files = {"/history/parts": (make_body(MIB) * 5, b"end"), "/sealed/parts": (b"secret",)}
        for path, parts in files.items():
            upload, completion = await self._upload_parts(path, *parts)
            await self._require("POST", upload, completion.encode())
            self._expect(path, b"".join(parts))
        self._expect("/history/parts?partNumber=2", b"end")
        upload, completion = await self._upload_parts("/site/upload", make_body(SIZES["chunk"]))
        self._manifest.tokens.update(upload=upload, completion=completion)
        self._expect(upload)

    async def _add_coded_files(self) -> None:
        async def is_coded() -> bool:
            status = await self._administer("GET", "/v1/buckets/coded/code")
            return status.get("coded_bytes") == 5 * MIB and status.get("waiting_bytes") == 0

        await self._require("PUT", "/v1/buckets/coded", STRICT)
        await self._put(CODED, make_body(3 * MIB))
        await self._require("PUT", f"{CODED}-deleted", make_body(2 * MIB))
        scheme = {"code": "2+1", "after_s": 0, "force": True}
        await self._administer("PUT", "/v1/buckets/coded/code", scheme)
        await until(is_coded, "the files are erasure-coded")
        await self._require("DELETE", f"{CODED}-deleted")
        self._expect(f"{CODED}-deleted", 404)

    async def _delete_buckets(self) -> None:
        query = "?recursive=true" if self._has("1.0.0") else ""
        for name in ("retained", "undeleted"):
            await self._require("PUT", f"/{name}")
            await self._require("PUT", f"/{name}/file", b"content")
            await self._require("DELETE", f"/v1/buckets/{name}{query}")
        await self._administer("POST", "/v1/deleted-buckets/undeleted/undelete")
        self._expect("/retained/file", 404)
        self._expect("/undeleted/file", b"content")

    async def _leave_changes_undelivered(self) -> None:
        self._deployment.webhook.is_up = False
        await stop(self._deployment.mirror["far"])
        page = (await self._require("GET", "/v1/buckets/events/changes")).json()
        self._manifest.tokens["position"] = page["next"]
        for key, body in UNDELIVERED.items():
            await self._require("PUT" if body else "DELETE", f"/events/{key}", body)

    async def _record_and_leave_hints(self) -> None:
        """Let n3 miss writes and a delete, which leaves hints, fallback copies and a tombstone."""
        missed_delete = "/v1/buckets/missed/objects/deleted"
        await self._require("PUT", "/v1/buckets/pairs", {"n": 2})
        await self._require("PUT", "/v1/buckets/missed", STRICT)
        await self._require("PUT", f"{missed_delete}?w=3", b"deleted")
        siblings = await self._store.send("GET", CART)
        self._manifest.tokens["context"] = siblings.headers["x-dynamo-context"]
        self._manifest.stored = await self._record()
        self._expected.clear()
        await stop(self._cluster["n3"])
        for number in range(8):
            await self._put(f"/v1/buckets/pairs/objects/{number}", b"%d" % number)
        await self._require("DELETE", missed_delete)
        self._expect(missed_delete, 404)
        self._manifest.stored += await self._record()

    async def _interrupt_conditional_writes(self) -> None:
        """Kill the coordinator of many writes at its first response, which leaves proposals."""

        async def create(path: str) -> None:
            with suppress(NoAnswer):
                await self._require("PUT", path, b"interrupted", {"If-None-Match": "*"})
                self._store.entry.kill()

        await gather(map(create, INTERRUPTED))
