"""Requests below `/minio/`: health checks are answered, and MinIO's other APIs are rejected.

A bucket may be named `minio`, so these paths cannot be routes of their own. Only anonymous health
checks and requests of MinIO's admin client take precedence over the objects of such a bucket.
"""

import re

import attrs

from dynamo.errors import NoSuchBucket
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import not_implemented
from dynamo.features.s3.minio.health import ClusterHealthChecker
from dynamo.http.errors import HttpResponse, json_response
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.ops.health.readiness import ReadinessCheck

MINIO = "minio"

_HEALTH_PATH = re.compile(r"health/(live|ready|cluster|cluster/read)/?")
_ADMIN_PATH = re.compile(r"(admin|kms)/v[0-9]+/")
_METRICS_PATH = re.compile(r"v2/metrics/|metrics/v3|prometheus/metrics")
_NO_ADMIN_API = (
    "MinIO's admin API is not supported. Manage users and policies with `dynamo key`, and inspect "
    "the cluster with `dynamo status`."
)


@attrs.frozen
class MinioRoutes:
    coordinator: Coordinator
    readiness: ReadinessCheck
    health: ClusterHealthChecker

    async def handle_call(self, call: S3Call) -> HttpResponse | None:
        """Return the response to a call below `/minio/`, or None if it addresses the bucket."""
        is_signed = b"authorization" in call.fields or b"Signature=" in call.request.head.query
        health_match = _HEALTH_PATH.fullmatch(call.key)
        if health_match and call.is_read and not (is_signed and await self._has_minio_bucket()):
            call.request.operation = "HealthCheck"
            return await self._check_health(call, health_match[1])
        if _ADMIN_PATH.match(call.key):
            is_admin_client = b"madmin-go" in call.fields.get(b"user-agent", b"")
            if is_admin_client or not await self._has_minio_bucket():
                return json_response({"Code": "NotImplemented", "Message": _NO_ADMIN_API}, 501)
        if _METRICS_PATH.match(call.key) and not await self._has_minio_bucket():
            raise not_implemented(
                "MinIO's metrics are not supported. Use /metrics on the API port."
            )
        return None

    async def _check_health(self, call: S3Call, check_name: str) -> HttpResponse:
        headers = [(b"Cache-Control", b"no-store")]
        if check_name == "cluster":  # It promises writes.
            is_ready = self.readiness.self_check.host_readiness_problem() is None
        else:
            is_ready = check_name == "live" or await self.readiness.check()
        if not is_ready:
            return HttpResponse(503, [*headers, (b"X-Minio-Server-Status", b"offline")])
        if check_name in ("live", "ready"):
            return HttpResponse(200, headers)
        verdict = await self.health.check()
        headers.append((b"X-Minio-Write-Quorum", b"%d" % verdict.write_quorum))
        if call.read_flag("maintenance"):
            return HttpResponse(200 if verdict.can_stop_host else 412, headers)
        is_available = verdict.can_read and (verdict.can_write or check_name == "cluster/read")
        return HttpResponse(200 if is_available else 503, headers)

    async def _has_minio_bucket(self) -> bool:
        try:
            await self.coordinator.find_bucket(MINIO)
        except NoSuchBucket:
            return False
        return True
