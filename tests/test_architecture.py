"""Tests of the code's shape that linters cannot do: layers and imports."""

import ast
import re
import subprocess
import sys
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from importlib.util import resolve_name
from pathlib import Path

from tests.support.sources import MODULES, ROOT, name_of, tree_of

WITHOUT_REACTOR = (
    *(f"dynamo/kernel/{part}/" for part in ("model", "ring", "gossip", "wire", "coordinator")),
    "dynamo/tap.py",
)
NO_REACTOR = """
import importlib, sys
for name in sys.argv[1:]:
    importlib.import_module(name)
    if "twisted.internet.reactor" in sys.modules:
        sys.exit(f"importing {name} installs a reactor")
    if "klein" in sys.modules:
        sys.exit(f"importing {name} imports klein, which would install a reactor")
"""


def module(path: Path) -> str:
    parts = path.relative_to(ROOT).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def imported(tree: ast.AST, known: set[str], package: str) -> Iterator[str]:
    """Yield the known modules that a module imports, also in functions and for annotations."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names if alias.name in known)
        elif isinstance(node, ast.ImportFrom):
            source = resolve_name("." * node.level + (node.module or ""), package)
            for alias in node.names:
                inner = f"{source}.{alias.name}"
                yield from known & {inner if inner in known else source}


def find_circle(trees: dict[str, ast.AST]) -> list[str]:
    """Return modules that import each other in a circle, or [] if there are none."""
    known = set(trees)
    packages = {name.rpartition(".")[0] for name in trees}
    graph = {
        name: set(imported(tree, known, name if name in packages else name.rpartition(".")[0]))
        for name, tree in trees.items()
    }
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return error.args[1]
    return []


def test_there_are_no_import_cycles() -> None:
    assert find_circle({module(path): tree_of(path) for path in MODULES}) == []


def test_cycle_is_detected_in_any_import_style() -> None:
    sources = {
        "p.a": "from . import b",
        "p.b": "def late():\n    import p.c",
        "p.c": "if TYPE_CHECKING:\n    from p.a import A",
    }
    assert set(find_circle({name: ast.parse(sources[name]) for name in sources})) == set(sources)


def test_importing_rules_coordinator_and_tap_installs_no_reactor() -> None:
    """A program that imports the node can still choose its own reactor."""
    names = [
        module(path)
        for path in MODULES
        if path.relative_to(ROOT).as_posix().startswith(WITHOUT_REACTOR)
    ]
    done = subprocess.run(
        [sys.executable, "-c", NO_REACTOR, *names],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")


def test_twistd_finds_the_plugin_and_twisted_itself() -> None:
    """An `__init__.py` in either folder would hide one of them.

    If the plugin imported more than `twisted.application.service`, the import could install a
    reactor.
    """
    assert not (ROOT / "twisted" / "__init__.py").exists()
    assert not (ROOT / "twisted" / "plugins" / "__init__.py").exists()
    tree = ast.parse((ROOT / "twisted" / "plugins" / "dynamo_plugin.py").read_text())
    imports = [node for node in ast.walk(tree) if isinstance(node, ast.Import | ast.ImportFrom)]
    assert [getattr(node, "module", "") for node in imports] == ["twisted.application.service"]


HIDES_ERRORS = re.compile(
    r"\bos\.path\.(l?exists|isdir|isfile)\b|\bos\.f?walk\b|\.[ri]?glob\(|from (os\.path|glob) "
    r"|\bPath\.(exists|is_dir|is_file)\b|(?<!\bentry)\.(exists|is_dir|is_file)\((\)|follow)"
)
"""An `entry` is an `os.DirEntry`, whose methods raise errors."""


def test_no_module_takes_an_unreadable_path_for_an_absent_one() -> None:
    uses = [
        (name_of(path), match[0])
        for path in MODULES
        for match in HIDES_ERRORS.finditer(re.sub("`.*?`", "", path.read_text()))
    ]
    assert uses == [], "Use dynamo.common.paths."


RECORDS = "dynamo/kernel/storage/records/"
RESTRICTED = {
    r"\b\w*Receipt\(": ("dynamo/kernel/handover/gate.py", "dynamo/kernel/model/receipts.py"),
    r"\b(VerifiedCopy|PartialCopy|CopyVerifier)\(": ("dynamo/kernel/handover/",),
    r"\.countersign\b": ("dynamo/kernel/handover/gate.py", "dynamo/features/aside/service.py"),
    r"\.synced = ": ("dynamo/kernel/membership/layout/service.py",),
    r"\bcoded=True": (f"{RECORDS}record_rows.py", "dynamo/kernel/model/record.py"),
}
ERASERS = {
    "delete_record": {
        *("purge_unowned", "delete_hints", "purge_bucket_records"),  # These take a receipt.
        *("purge_tombstones", "free_purged_versions", "set_aside"),
    },
    "delete_fragments": {"drop_moved_fragments", "FragmentCollector"},
    "delete_fragment": {"delete_fragments", "put_fragment", "_repair_rows"},
}
"""For each function that erases without evidence, the functions and classes that may use it."""


def test_only_the_gate_issues_receipts() -> None:
    sources = {path.relative_to(ROOT).as_posix(): path.read_text() for path in MODULES}
    uses = [
        (name, match[0])
        for pattern, owners in RESTRICTED.items()
        for name, text in sources.items()
        if not name.startswith(owners) and (match := re.search(pattern, text))
    ]
    assert uses == [], "Use dynamo.kernel.handover.gate."


def test_rows_are_erased_only_with_a_receipt_or_other_evidence() -> None:
    users: dict[str, set[str]] = {name: set() for name in ERASERS}
    for path in (path for path in MODULES if "delete_" in path.read_text()):
        for definition in tree_of(path).body:
            for node in ast.walk(definition):
                if (name := getattr(node, "attr", None) or getattr(node, "id", None)) in users:
                    users[name].add(getattr(definition, "name", name_of(path)))
    assert users == ERASERS, "Take a receipt, or name the evidence in docs/internals/erasing.md."


def test_the_index_of_features_lists_each_package_once() -> None:
    folder = ROOT / "dynamo/features"
    index = ast.get_docstring(tree_of(folder / "__init__.py")) or ""
    packages = [path.parent.name for path in folder.glob("*/__init__.py")]
    assert sorted(re.findall(r"^    (\w+)  +\S", index, re.MULTILINE)) == sorted(packages)
