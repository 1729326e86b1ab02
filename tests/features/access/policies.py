"""Builds identity policies and MinIO exports for tests."""

import json
from pathlib import Path
from typing import Any
from zipfile import ZipFile


def allow(actions: str, *places: str, **more: Any) -> dict[str, Any]:
    resources = [f"arn:aws:s3:::{place}" for place in places]
    names = [f"s3:{action}" for action in actions.split()]
    return {"Effect": "Allow", "Action": names, "Resource": resources, **more}


def deny(actions: str, *places: str, **more: Any) -> dict[str, Any]:
    return allow(actions, *places, Effect="Deny", **more)


def document(*statements: Any) -> dict[str, Any]:
    return {"Version": "2012-10-17", "Statement": list(statements)}


def write_export(path: Path, parts: dict[str, Any]) -> None:
    with ZipFile(path, "w") as archive:
        for name, part in parts.items():
            archive.writestr(f"iam-assets/{name}.json", json.dumps(part))
