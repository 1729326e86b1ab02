"""A minimal Kubernetes API client for rolling upgrades."""

import json
from collections.abc import Callable
from datetime import datetime
from http.client import HTTPConnection, HTTPException
from typing import Any, NamedTuple

from dynamo.client.failure import EXIT_DENIED, EXIT_TEMPFAIL, Failure
from dynamo.text.phrases import escape_control_chars

BODY_BYTES_MAX = 64 * 1024 * 1024

BARRED_BY_OTHER_PODS = "existing pods anti-affinity"
"""The scheduler's words for a machine that only the rules of other pods keep a pod from."""

CLAIM_LEAD_S = 10.0
"""How long before its first pod a StatefulSet may create a claim. No node fills it in that time."""


class Pod(NamedTuple):
    """A node's pod. For a missing pod, only `name` is set."""

    name: str
    uid: str = ""
    is_outdated: bool = False
    """True if the pod was created from an older template and is not terminating."""

    is_running: bool = False

    is_ready: bool = False

    scheduling_error: str = ""
    """Why the scheduler finds no machine for the pod, or ""."""

    @property
    def is_barred(self) -> bool:
        """True if the anti-affinity of other pods, such as outdated ones, keeps it pending."""
        return BARRED_BY_OTHER_PODS in self.scheduling_error


class StatefulSet(NamedTuple):
    """The cluster's StatefulSet. Requests raise `Failure`, with `EXIT_TEMPFAIL` if transient."""

    name: str
    namespace: str
    connect: Callable[[], HTTPConnection]
    read_token: Callable[[], str]
    """Returns the token of the service account, which Kubernetes renews."""

    def list_pods(self) -> list[Pod]:
        """Return the desired pods by ordinal, or none if the StatefulSet does not exist."""
        stateful_set = self._request("GET", self._path)
        if stateful_set is None:
            return []
        if (
            stateful_set["status"].get("observedGeneration", 0)
            < stateful_set["metadata"]["generation"]
        ):
            raise Failure("Kubernetes has not yet observed the new settings.", EXIT_TEMPFAIL)
        names = (f"{self.name}-{ordinal}" for ordinal in range(stateful_set["spec"]["replicas"]))
        return [self._fetch_pod(name, stateful_set["status"]["updateRevision"]) for name in names]

    def has_unused_volumes(self, name: str) -> bool:
        """Return True if no node can have run on the volumes of this pod.

        Kubernetes does not record that. It follows if the pod has never had a machine, and each of
        its claims has no volume yet, or was created with it.
        """
        pod = self._request("GET", self._pod_path(name))
        if pod is None or pod["spec"].get("nodeName"):
            return False
        for volume in pod["spec"]["volumes"]:
            claim_name = volume.get("persistentVolumeClaim", {}).get("claimName")
            if claim_name is None:
                continue
            path = f"/api/v1/namespaces/{self.namespace}/persistentvolumeclaims/{claim_name}"
            claim = self._request("GET", path)
            has_volume = claim is not None and claim["spec"].get("volumeName")
            if has_volume and _read_creation_s(pod) - _read_creation_s(claim) > CLAIM_LEAD_S:
                return False
        return True

    def drop_rolling_update(self) -> None:
        """Clear the `rollingUpdate` defaults, which conflict with the OnDelete strategy.

        Helm 4 cannot remove a field that it has not set.
        """
        self._request("PATCH", self._path, {"spec": {"updateStrategy": {"rollingUpdate": None}}})

    def remove_pod(self, pod: Pod, *, ignores_budget: bool = False) -> None:
        """Delete a pod so that the StatefulSet recreates it.

        A ready pod is evicted instead, so that the disruption budget prevents this upgrade and a
        node drain from stopping two pods at the same time.
        """
        path = self._pod_path(pod.name)
        options = {"preconditions": {"uid": pod.uid}}
        if pod.is_ready and not ignores_budget:
            eviction = {
                "apiVersion": "policy/v1",
                "kind": "Eviction",
                "metadata": {"name": pod.name},
            }
            self._request("POST", f"{path}/eviction", {**eviction, "deleteOptions": options})
        else:
            self._request("DELETE", path, options)

    @property
    def _path(self) -> str:
        return f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/{self.name}"

    def _pod_path(self, pod: str) -> str:
        return f"/api/v1/namespaces/{self.namespace}/pods/{pod}"

    def _fetch_pod(self, name: str, revision: str) -> Pod:
        pod = self._request("GET", self._pod_path(name))
        if pod is None or pod["metadata"].get("deletionTimestamp"):
            return Pod(name)
        metadata = pod["metadata"]
        status = pod["status"]
        states = {
            container["name"]: container["state"]
            for container in status.get("containerStatuses", ())
        }
        conditions = {condition["type"]: condition for condition in status.get("conditions", ())}
        scheduling = conditions.get("PodScheduled", {})
        is_unschedulable = scheduling.get("reason") == "Unschedulable"
        return Pod(
            name,
            metadata["uid"],
            is_outdated=metadata["labels"].get("controller-revision-hash") != revision,
            is_running="running" in states.get("node", ()),
            is_ready=conditions.get("Ready", {}).get("status") == "True",
            scheduling_error=scheduling.get("message", "no reason") if is_unschedulable else "",
        )

    def _request(self, method: str, path: str, body: object = None) -> Any:
        """Return the JSON response, or None if the object does not exist."""
        media_subtype = "merge-patch+json" if method == "PATCH" else "json"
        connection = self.connect()
        try:
            token = self.read_token()
            headers = {
                "Authorization": f"Bearer {token}",
                "Content-Type": f"application/{media_subtype}",
            }
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            document = json.loads(response.read(BODY_BYTES_MAX))
        except (OSError, HTTPException, ValueError) as error:
            raise Failure(
                t"The Kubernetes API is not responding ({error:lines}).", EXIT_TEMPFAIL
            ) from None
        finally:
            connection.close()
        if response.status < 300 or response.status == 404:
            return document if response.status < 300 else None
        reason = escape_control_chars(str(document.get("message", response.status))).removesuffix(
            "."
        )
        if response.status in (401, 403):
            raise Failure(
                t"Kubernetes denied this job's request ({reason}). Helm revokes the job's "
                t"permissions when it times out. To continue, repeat the Helm command with a "
                t"longer --timeout.",
                EXIT_DENIED,
            )
        raise Failure(t"Kubernetes reports: {reason}.", EXIT_TEMPFAIL)


def _read_creation_s(resource: Any) -> float:
    return datetime.fromisoformat(resource["metadata"]["creationTimestamp"]).timestamp()
