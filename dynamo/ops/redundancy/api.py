"""The route `/v1/redundancy`."""

import attrs

from dynamo.api import redundancy as api
from dynamo.api.model import ClientApi
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.redundancy.rules.availability import CLIENT_APIS
from dynamo.kernel.redundancy.rules.survey import Survey
from dynamo.ops.redundancy.rules import (
    count_spare_nodes,
    count_tolerated_failures,
    is_settled,
    list_unhealthy_reasons,
)
from dynamo.ops.redundancy.watch import RedundancyMonitor
from dynamo.rest.serving import serve


@attrs.define(eq=False, repr=False)
class RedundancyApi:
    """The route `/v1/redundancy`."""

    watch: RedundancyMonitor

    app = ApiRoutes()

    @serve(app, api.get_redundancy)
    @describe("Cluster", needs="observe", balancing="slow")
    async def get_redundancy(
        self, request: Request, query: api.RedundancyQuery
    ) -> api.RedundancyJson:
        lists_partitions = query.get("partitions", False)
        survey = await self.watch.refresh()
        lost_files = (loss for report in survey.reports.values() for loss in report.lost)
        redundancy = api.RedundancyJson(
            state=survey.grade.state,
            spare=survey.spare_hosts,
            partitions=survey.counts,
            reasons=list_unhealthy_reasons(survey),
            settled=is_settled(survey),
            files_lost=any(loss.bucket_id in survey.bucket_names for loss in lost_files),
            tolerance=count_tolerated_failures(survey, serves_s3=self.watch.serves_s3),
            unavailable_buckets=survey.unavailable_buckets,
            apis={name: _api_availability_json(survey, name) for name in CLIENT_APIS},
        )
        if lists_partitions:
            redundancy.by_partition = [
                api.PartitionRedundancyJson(*grade) for grade in survey.partitions
            ]
        return redundancy


def _api_availability_json(survey: Survey, name: ClientApi) -> api.ApiAvailabilityJson:
    availability = survey.availability.assume_api(name)
    return api.ApiAvailabilityJson(
        count_spare_nodes(survey, availability), survey.list_unavailable_buckets(availability)
    )
