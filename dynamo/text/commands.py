"""Formats commands that a message offers for pasting into a shell."""

from shlex import quote


def quote_name(name: str) -> str:
    """Quote a client's name for a shell, or replace one that could disguise the command's end."""
    return quote(name) if name.isprintable() and "`" not in name else "NAME"


def format_bucket_command(words: str, path: str, node: str = "") -> str:
    """Return a `dynamo` command whose last argument is a bucket, or a path in one.

    No option can follow a name that begins with a hyphen, so such a command includes `node`.
    """
    if path.startswith("-"):
        words += f" --node {node} --" if node else " --"
    return f"dynamo {words} {quote_name(path)}"


def format_abort_command(bucket: str, key: str, upload_id: str) -> str:
    """Return the command that aborts a multipart upload."""
    return (
        f"aws s3api abort-multipart-upload --bucket={quote_name(bucket)} "
        f"--key={quote_name(key)} --upload-id={quote_name(upload_id)}"
    )
