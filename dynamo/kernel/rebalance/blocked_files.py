"""Names the file that a transfer or a handover waits for, and the commands that end the wait."""

from shlex import quote

from dynamo.kernel.hosts import host_of, is_first
from dynamo.kernel.model.formats.upload_names import parse_upload_key
from dynamo.kernel.model.formats.versions import NULL, has_versions, version_id_of
from dynamo.kernel.model.record import RecordId
from dynamo.kernel.repair.partition_sync import RepairContext
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.text.commands import format_abort_command, quote_name


def describe_file(context: RepairContext, record_id: RecordId) -> str:
    """Return the name of a record's file for a message, with its version if it has one."""
    bucket = context.records.buckets.by_id.get(record_id[0])
    key = record_id[1].decode(errors="replace")
    name = key.partition("\0")[0]
    version = version_id_of(key)
    path = repr(name if bucket is None else f"{bucket.name}/{name}")
    return path if version in ("", NULL) else f"{path} (version {version})"


def advise_unblocking(buckets: BucketTable, record_id: RecordId, holder: str) -> str:
    """Say how a ring change gets past a file that the member `holder` cannot pass on."""
    host = host_of(holder)
    removal = f"stop {host} and run `dynamo ring remove {quote(host)}`"
    if not is_first(holder):
        removal += f", or unmount its disk and run `dynamo disk remove {quote(host)} FOLDER`"
    return (
        "If the file stays unreadable, restore it from a backup"
        f"{_advise_deletion(buckets, record_id)}. If that is impossible, as under an object lock, "
        f"{removal}. This leaves the data on its disk."
    )


def _advise_deletion(buckets: BucketTable, record_id: RecordId) -> str:
    """Return a clause with the command that deletes this very record, or "" if there is none."""
    if (bucket := buckets.by_id.get(record_id[0])) is None:
        return ""
    bucket_name = quote_name(bucket.name)
    if retained := buckets.retained.get(record_id[0]):
        command = f"dynamo bucket purge {bucket_name} --id {retained.generation}"
        return f", or erase its whole deleted bucket with `{command}`"
    key = record_id[1].decode(errors="replace")
    name = key.partition("\0")[0]
    if upload := parse_upload_key(key):
        command = format_abort_command(bucket.name, *upload[:2])
    elif not (version := version_id_of(key)):
        return ""
    elif has_versions(bucket.properties) or name.endswith("/"):
        # `dynamo rm` would only add a delete marker, or take the name for a folder.
        options = f"--bucket={bucket_name} --key={quote_name(name)}"
        command = f"aws s3api delete-object {options} --version-id={version}"
    else:
        command = f"dynamo rm {bucket_name}/{quote_name(name)}"
    return f", or delete it with `{command}`"
