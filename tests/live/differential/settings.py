"""Loads configurations as a new node of one build does, and records the resulting values."""

import json
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import yaml

from tests.live.differential.outcomes import Outcome, flatten
from tests.support.releases import run_python

_VALUES = (
    0,
    1,
    3,
    0.5,
    100_000,
    True,
    None,
    "7",
    "6m",
    "90m",
    "2h",
    "30d",
    "1GiB",
    "8MB/s",
    "name",
)
"""Each setting is tried with each of these."""

_MINIMAL = {"listen": {"api": "127.0.0.1:8001", "cluster": "127.0.0.1:7001"}}
_BOOTSTRAP = {"DYNAMO_BOOTSTRAP_KEY_ID": "minioadmin", "DYNAMO_BOOTSTRAP_KEY_SECRET": "minioadmin"}
_VARIABLES = (
    ("DYNAMO_BOOTSTRAP_BUCKETS", "photos,logs"),
    ("DYNAMO_BOOTSTRAP_BUCKETS", "photos:download"),
    ("DYNAMO_EVENTS_KEEP_SECONDS", "90m"),
    ("DYNAMO_TLS_REQUIRED", "false"),
    ("DYNAMO_ADVERTISE_NAMES", "minio,store.example.com"),
)

_LOAD = """
import json, pathlib, sys
import msgspec
from dynamo.config import ConfigError, load

folder = pathlib.Path(sys.argv[1])
path = folder / "node.yaml"
results = {}
for case, (text, environ) in json.loads((folder / "cases.json").read_text()).items():
    path.write_text(text)
    try:
        config = load(path, host_name="host", environ=environ)
        results[case] = msgspec.to_builtins(config, enc_hook=str)
    except ConfigError as error:
        results[case] = str(error)
print(json.dumps(results).replace(str(folder), "FOLDER"))
"""


def run_settings(code: Path, folder: Path, releases: Iterable[Path]) -> dict[str, Outcome]:
    """Load the sample files of `releases`, and variations of every setting in them."""
    cases: dict[str, tuple[str, dict[str, str]]] = {"defaults": (json.dumps(_MINIMAL), {})}
    compared = {}
    for release in releases:
        sample = (release / "conf" / "node.yaml").read_text()
        cases[f"node.yaml of {release.name}"] = sample, {}
        for path in _find_settings(yaml.safe_load(sample)):
            for value in _VALUES:
                case = f"{'.'.join(path)}: {json.dumps(value)}"
                cases[case] = yaml.safe_dump(_with(_MINIMAL, path, value)), {}
                compared[case] = "/" + "/".join(path)
    for name, value in _VARIABLES:
        cases[f"{name}={value}"] = json.dumps(_MINIMAL), {**_BOOTSTRAP, name: value}
        compared[f"{name}={value}"] = "/" + name.split("_")[1].lower()
    (folder / "cases.json").write_text(json.dumps(cases))
    results = json.loads(run_python(code, "-c", _LOAD, str(folder)))
    return {case: _outcome(result, compared.get(case, "")) for case, result in results.items()}


def _outcome(result: Any, prefix: str) -> Outcome:
    if isinstance(result, str):
        return Outcome(False, 1, error=result)
    result.pop("doubts", None)  # A new warning is no regression.
    return Outcome(True, 0, {name: v for name, v in flatten(result) if name.startswith(prefix)})


def _find_settings(section: dict[str, Any], *path: str) -> Iterator[tuple[str, ...]]:
    for name, value in section.items():
        if value and isinstance(value, dict):
            yield from _find_settings(value, *path, name)
        else:
            yield (*path, name)


def _with(section: dict[str, Any], path: tuple[str, ...], value: Any) -> Any:
    if not path:
        return value
    return {**section, path[0]: _with(section.get(path[0], {}), path[1:], value)}
