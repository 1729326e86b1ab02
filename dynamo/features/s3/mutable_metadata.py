"""Collects the mutable metadata of a new object: tags, locks and ACL."""

from collections.abc import Mapping

from dynamo.features.s3.access.acls import authorize_upload_action, upload_acl_attribute
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.tagging import read_tagging_header
from dynamo.features.tags.rules import TAGS
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.record import Version


def read_upload_attributes(
    store: S3Store, call: S3Call, bucket: Bucket, source: Version | None = None
) -> Mapping[str, str]:
    """Authorize and return an upload's tags, locks and ACL.

    Tags are copied from `source` if it is given, and otherwise read from the request.
    """
    notes = store.locks.attributes_of_new_object(call, bucket.properties) | upload_acl_attribute(
        store, call, bucket
    )
    if tags := read_tagging_header(call) if source is None else text_of(source.notes, TAGS):
        authorize_upload_action(call, "PutObjectTagging")
        notes[TAGS] = tags
    return notes
