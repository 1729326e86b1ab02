"""Collects the REST routes for buckets and files."""

from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.rest.forms.buckets import BucketFormRoutes
from dynamo.rest.forms.download import FileDownloadRoutes
from dynamo.rest.forms.files import FileFormRoutes
from dynamo.rest.forms.status import StatusFormRoutes
from dynamo.rest.v1.buckets import BucketsApi
from dynamo.rest.v1.bulk_delete import BulkDeleteApi
from dynamo.rest.v1.deleted_buckets import DeletedBucketsApi
from dynamo.rest.v1.files import FilesApi, StreamWriter
from dynamo.rest.v1.listing import ListingApi


def rest_apps(
    coordinator: Coordinator, streams: StreamWriter | None = None
) -> tuple[ApiRoutes, ...]:
    """Return the Klein apps of the forms and of `/v1`, for `dynamo.http.site.site`."""
    return (
        BucketFormRoutes(coordinator).app,
        FileFormRoutes(coordinator).app,
        FileDownloadRoutes(coordinator).app,
        StatusFormRoutes(coordinator.view).app,
        BucketsApi(coordinator).app,
        DeletedBucketsApi(coordinator).app,
        ListingApi(coordinator).app,
        BulkDeleteApi(coordinator).app,
        FilesApi(coordinator, streams).app,
    )
