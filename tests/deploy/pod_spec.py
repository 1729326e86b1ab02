"""Translates the specification of a pod into arguments of `podman run`."""

import json
import os
import re
from base64 import b64decode
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

ASSIGNED_ID = 1000650000
"""The user and `fsGroup` of a pod that names none. OpenShift assigns such ids, with the group 0."""


class MissingObject(Exception):
    """A pod refers to an object or a key that does not exist yet."""


class ContainerOptions:
    """The container of a pod. `request` calls the API server, and `folder` keeps the volumes."""

    def __init__(self, pod: Any, folder: Path, request: Callable[..., Any]) -> None:
        self._metadata = pod["metadata"]
        self._spec = pod["spec"]
        (self._container,) = self._spec["containers"]
        self._context = {**self._spec["securityContext"], **self._container["securityContext"]}
        self._fs_group = self._context.get("fsGroup", ASSIGNED_ID)
        self._folder = folder
        self._request = request

    def list_arguments(self) -> Iterator[str]:
        """Create the volumes, and yield the arguments. Raise `MissingObject`."""
        context = self._context
        yield f"--user={context.get('runAsUser', ASSIGNED_ID)}:{context.get('runAsGroup', 0)}"
        yield from (f"--group-add={self._fs_group}", "--passwd=false", "--image-volume=ignore")
        yield from (f"--cap-drop={name}" for name in context["capabilities"]["drop"])
        if not context["allowPrivilegeEscalation"]:
            yield "--security-opt=no-new-privileges"
        if context.get("readOnlyRootFilesystem"):
            yield from ("--read-only", "--read-only-tmpfs=false")
        yield from (f"--env={name}={value}" for name, value in self._read_environment().items())
        volumes = {volume["name"]: volume for volume in self._spec.get("volumes", ())}
        for mount in self._container.get("volumeMounts", ()):
            path = self._make_volume(volumes[mount["name"]])
            yield f"--volume={path}:{mount['mountPath']}:{'ro' if mount.get('readOnly') else 'rw'}"
        if command := self._container.get("command"):
            yield f"--entrypoint={json.dumps(command)}"
        yield self._container["image"]
        yield from self._container.get("args", ())

    def _read_environment(self) -> dict[str, str]:
        environ = {}
        for source in self._container.get("envFrom", ()):
            kind = "secret" if "secretRef" in source else "configMap"
            environ.update(self._read_data(kind, source[f"{kind}Ref"]["name"]))
        for variable in self._container["env"]:
            name = variable["name"]
            source = variable.get("valueFrom", {})
            if reference := source.get("secretKeyRef"):
                secret = self._read_data("secret", reference["name"])
                if reference["key"] in secret:
                    environ[name] = secret[reference["key"]]
                elif not reference.get("optional"):
                    raise MissingObject(reference)
            elif source:
                assert source["fieldRef"]["fieldPath"] == "metadata.name"
                environ[name] = self._metadata["name"]
            else:
                environ[name] = re.sub(
                    r"\$\((\w+)\)",
                    lambda match: environ.get(match[1], match[0]),
                    variable.get("value", ""),
                )
        return environ

    def _read_data(self, kind: str, name: str) -> dict[str, str]:
        resource = self._request("GET", f"{kind.lower()}s/{name}")
        if resource is None:
            raise MissingObject(kind, name)
        return {
            key: b64decode(value).decode() if kind == "secret" else value
            for key, value in resource["data"].items()
        }

    def _make_volume(self, volume: Any) -> Path:
        name = f"{self._metadata['uid']}-{volume['name']}"
        if claim := volume.get("persistentVolumeClaim"):
            resource = self._request("GET", f"persistentvolumeclaims/{claim['claimName']}")
            name = f"{claim['claimName']}-{resource['metadata']['uid']}"
        path = self._folder / "volumes" / name
        path.mkdir(parents=True, exist_ok=True)
        if claim:
            (path / "lost+found").mkdir(0o700, exist_ok=True)
        for file_name, text in self._read_files(volume).items():
            (path / file_name).write_text(text)
        os.chown(path, 0, self._fs_group)
        path.chmod(0o2775)
        return path

    def _read_files(self, volume: Any) -> dict[str, str]:
        if "secret" in volume:
            return self._read_data("secret", volume["secret"]["secretName"])
        if "configMap" in volume:
            return self._read_data("configMap", volume["configMap"]["name"])
        if "projected" not in volume:
            return {}
        path = f"serviceaccounts/{self._spec['serviceAccountName']}/token"
        if (response := self._request("POST", path, {"spec": {}})) is None:
            raise MissingObject(path)
        authority = (self._folder / "api.crt").read_text()
        return {"token": response["status"]["token"], "namespace": "default", "ca.crt": authority}
