"""The metadata entries for S3's own headers. `/v1` needs them without loading the S3 port."""

from dynamo.kernel.model.formats.metadata import SYSTEM_META_PREFIX

REDIRECT_META = SYSTEM_META_PREFIX + "redirect"
STORAGE_CLASS_META = SYSTEM_META_PREFIX + "storage-class"
