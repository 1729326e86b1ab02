"""The route `/v1/redundancy`."""

import attrs
import msgspec
from msgspec import UNSET, UnsetType

from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, describe, documented
from dynamo.http.site import ApiRoutes
from dynamo.kernel.redundancy.rules.availability import CLIENT_APIS, ClientApi, RequestKind
from dynamo.kernel.redundancy.rules.survey import State, Survey
from dynamo.ops.problems.rules.snapshot import FailureTolerance
from dynamo.ops.redundancy.rules import (
    count_spare_nodes,
    count_tolerated_failures,
    is_settled,
    list_unhealthy_reasons,
)
from dynamo.ops.redundancy.watch import RedundancyMonitor
from dynamo.rest.parameters import read_flag, read_query

PARAMETERS: ParameterTypes = {"partitions": documented(bool, "`true` to list each partition.")}


class _PartitionRedundancyJson(msgspec.Struct):
    """The redundancy of the replicas and fragments in one partition."""

    state: State
    spare: int


class _ApiAvailabilityJson(msgspec.Struct):
    """What happens to the requests of one API, in all buckets."""

    availability: int
    """Further node failures that fail no request. -1 if some requests fail now."""

    unavailable_buckets: dict[RequestKind, list[str]]


class _RedundancyJson(msgspec.Struct):
    """The redundancy of the cluster."""

    state: State
    """The state of the worst partition."""

    spare: int
    """How many node failures all data is verified to survive. Negative if some is in doubt.

    Unlike `tolerance`, it counts nodes that share a disk separately.
    """

    partitions: dict[State, int]
    reasons: list[str]
    settled: bool
    """True if the cluster is healthy, apart from hints in transit."""

    files_lost: bool
    """True if files are lost. Waiting does not repair them."""

    tolerance: FailureTolerance
    unavailable_buckets: dict[RequestKind, list[str]]
    """The buckets in which some reads, writes or listings fail. S3 counts where it is used."""

    apis: dict[ClientApi, _ApiAvailabilityJson]
    """The availability through each API, whether or not clients use it."""

    by_partition: list[_PartitionRedundancyJson] | UnsetType = UNSET


@attrs.define(eq=False, repr=False)
class RedundancyApi:
    """The route `/v1/redundancy`."""

    watch: RedundancyMonitor

    app = ApiRoutes()

    @app.route("/v1/redundancy", methods=["GET"])
    @describe(
        "Cluster",
        needs="observe",
        balancing="slow",
        query=PARAMETERS,
        responses={200: _RedundancyJson},
    )
    async def get_redundancy(self, request: Request) -> HttpResponse:
        """Ask all nodes, and get the number of healthy, degraded and unavailable partitions."""
        lists_partitions = read_flag(read_query(request, PARAMETERS), "partitions")
        survey = await self.watch.refresh()
        lost_files = (loss for report in survey.reports.values() for loss in report.lost)
        redundancy = _RedundancyJson(
            state=survey.grade.state,
            spare=survey.spare_hosts,
            partitions=survey.counts,
            reasons=list_unhealthy_reasons(survey),
            settled=is_settled(survey),
            files_lost=any(loss.bucket_id in survey.bucket_names for loss in lost_files),
            tolerance=count_tolerated_failures(survey, serves_s3=self.watch.serves_s3),
            unavailable_buckets=survey.unavailable_buckets,
            apis={api: _api_availability_json(survey, api) for api in CLIENT_APIS},
        )
        if lists_partitions:
            redundancy.by_partition = [
                _PartitionRedundancyJson(*grade) for grade in survey.partitions
            ]
        return json_response(redundancy)


def _api_availability_json(survey: Survey, api: ClientApi) -> _ApiAvailabilityJson:
    availability = survey.availability.assume_api(api)
    return _ApiAvailabilityJson(
        count_spare_nodes(survey, availability), survey.list_unavailable_buckets(availability)
    )
