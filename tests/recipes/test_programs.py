"""Each recipe stores data through its program, frees space, and reads the data back."""

import hashlib
import io
import json
import random
import tarfile
from collections.abc import Callable, Set
from pathlib import Path

import pytest

from tests.recipes.recipe import Recipe

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.repetition]

Start = Callable[[str], Recipe]
MB = 1_000_000


def test_restic(start_recipe: Start) -> None:
    recipe = start_recipe("restic")
    documents = recipe.folder / "documents"
    documents.mkdir()
    (documents / "a letter, für you.txt").write_text("Hello")
    recipe.follow("restic init")
    # The policy keeps the oldest snapshot, and the latest one of each day.
    for seed in range(3):
        (documents / "scan").write_bytes(random.Random(seed).randbytes(6 * MB))
        recipe.follow("restic backup")
    assert sum(recipe.list_objects("data/").values()) > 18 * MB

    assert "no errors were found" in recipe.follow("--prune")
    assert sum(recipe.list_objects("data/").values()) < 13 * MB
    assert recipe.list_objects("locks/") == {}
    recipe.follow("restic restore")
    recipe.shell.run("diff --recursive documents restored/documents")
    recipe.check_completion()


def make_tar(files: dict[str, bytes]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return buffer.getvalue()


def make_image(layer: bytes) -> bytes:
    """Return an image in the format of `docker save`."""
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    config = {"architecture": "amd64", "os": "linux", "rootfs": rootfs}
    manifest = [{"Config": "config.json", "Layers": ["layer.tar"]}]
    documents = {"config.json": config, "manifest.json": manifest}
    files = {name: json.dumps(document).encode() for name, document in documents.items()}
    return make_tar({**files, "layer.tar": layer})


def read_layer(image: Path) -> bytes:
    with tarfile.open(image) as archive:
        (manifest,) = json.load(archive.extractfile("manifest.json"))
        return archive.extractfile(manifest["Layers"][0]).read()


def test_registry(start_recipe: Start) -> None:
    recipe = start_recipe("registry")
    shell = recipe.shell
    # Above 32 MiB, the registry also copies in parts.
    layer = make_tar({"program": random.Random(1).randbytes(35 * MB)})
    other_layer = make_tar({"program": b"This image is kept."})
    (recipe.folder / "app.tar").write_bytes(make_image(layer))
    (recipe.folder / "other.tar").write_bytes(make_image(other_layer))
    recipe.follow("serve")
    recipe.follow("pulled.tar")
    assert read_layer(recipe.folder / "pulled.tar") == layer
    other = "docker://localhost:5000/other:1"
    shell.run(f"skopeo copy --dest-tls-verify=false docker-archive:other.tar {other}")
    catalog = json.loads(shell.run("curl -fsS localhost:5000/v2/_catalog"))
    assert catalog == {"repositories": ["app", "other"]}

    # A client cancels a push.
    url = shell.run("curl -fsS -X POST -w '%header{location}' localhost:5000/v2/app/blobs/uploads/")
    shell.run(f"curl -fsS -X DELETE '{url}'")

    assert sum(recipe.list_objects().values()) > 35 * MB
    recipe.follow("garbage-collect")
    assert sum(recipe.list_objects().values()) < MB
    recipe.follow("serve")
    shell.run(f"skopeo copy --src-tls-verify=false {other} docker-archive:kept.tar")
    assert read_layer(recipe.folder / "kept.tar") == other_layer
    recipe.check_completion()


def test_pgbackrest(start_recipe: Start) -> None:
    recipe = start_recipe("pgbackrest")
    recipe.log_in(
        "postgres",
        PGDATA="/var/lib/postgresql/15/main",
        PGHOST="/var/run/postgresql",
        PGBACKREST_LOCK_PATH="/var/lock",
    )
    shell = recipe.shell
    shell.run(
        "mkdir -p $PGHOST /var/log/pgbackrest; initdb --no-sync\n"
        "echo \"unix_socket_directories = '$PGHOST'\" >> $PGDATA/postgresql.conf; pg_ctl start"
    )
    recipe.follow("install")
    recipe.follow("stanza-create")
    shell.run("psql -c 'CREATE TABLE notes (text text)'")
    insert = "psql -c 'INSERT INTO notes SELECT gen_random_uuid() FROM generate_series(1, {})'"
    recipe.follow("--type=full")
    first_backup = recipe.list_objects("backup/main/2")
    first_wal = recipe.list_objects("archive/main/15-1/")
    recipe.follow("--type=full")
    # These rows take several parts, even when compressed.
    shell.run(insert.format(400_000))
    recipe.follow("--type=full")
    assert first_backup
    assert first_wal
    assert recipe.list_objects().keys() & {*first_backup, *first_wal} == set()
    shell.run(insert.format(10))
    recipe.follow("--type=incr")
    # Only the WAL has the last rows. `check` archives it.
    shell.run(insert.format(10) + "; pgbackrest --stanza=main check")

    summary = "psql -At -c \"SELECT count(*), md5(string_agg(text, '' ORDER BY text)) FROM notes\""
    rows = shell.run(summary)
    assert rows.startswith("400020|")
    shell.run("psql -c CHECKPOINT; rm -r $PGDATA/base/1 $PGDATA/pg_wal/0*")
    shell.run("rm $PGDATA/$(psql -At -c \"SELECT pg_relation_filepath('notes')\")")
    recipe.follow("restore")
    shell.wait_until("psql -At -c 'SELECT pg_is_in_recovery()' | grep f")
    assert shell.run(summary) == rows
    shell.run("pg_ctl stop")
    recipe.check_completion()


QUICK_COMPACTION = """
levels: [{interval: 1s}]
l0-retention: 1s
l0-retention-check-interval: 1s
"""


def test_litestream(start_recipe: Start) -> None:
    recipe = start_recipe("litestream")
    shell = recipe.shell
    sqlite = "sqlite3 -cmd '.timeout 60000'"
    insert = f"{sqlite} app.db 'INSERT INTO notes VALUES (randomblob({{}}))'"

    def restore() -> None:
        """Restore until the copy has the last change, which Litestream uploads in a second."""
        expected = shell.run(f"{sqlite} app.db '.sha3sum notes'")
        for _ in range(100):
            (recipe.folder / "restored.db").unlink(missing_ok=True)
            recipe.follow("litestream restore")
            if shell.run(f"{sqlite} restored.db '.sha3sum notes'") == expected:
                return
        pytest.fail("The restored database differs.")

    shell.run(f"{sqlite} app.db 'CREATE TABLE notes (text)'; {insert.format(6 * MB)}")
    recipe.follow("litestream replicate")
    recipe.wait_for_objects(lambda keys: any(key.startswith("app/0000/") for key in keys))
    shell.run(insert.format(100))
    restore()
    shell.run("kill $!; wait")

    # With seconds in place of days, Litestream replaces all that it has stored so far.
    old_files = recipe.list_objects()
    config = recipe.folder / "litestream.yml"
    config.write_text(
        config.read_text().replace("24h", "3s").replace("168h", "6s") + QUICK_COMPACTION
    )
    recipe.follow("litestream replicate")

    def write_and_compare(keys: Set[str]) -> bool:
        shell.run(insert.format(100))
        return keys.isdisjoint(old_files)

    recipe.wait_for_objects(write_and_compare)
    shell.run("kill $!; wait")
    restore()
    recipe.check_completion()
