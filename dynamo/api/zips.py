"""Zip archives of folders."""

from typing import TypedDict

import msgspec

from .route import route


class ZipChoiceJson(msgspec.Struct):
    names: str = ""
    """A JSON list of names relative to the prefix, such as `["a.txt", "may/"]`. A trailing slash
    selects a folder. By default, everything is included."""


class ZipLink(msgspec.Struct):
    """A presigned URL for an HTML form, which cannot send credentials."""

    url: str
    """The path and query to submit the form to. Valid for five minutes."""


class ZipQuery(TypedDict, total=False):
    prefix: str
    """The folder, such as `2026/`. By default the whole bucket."""


@route("GET", "/v1/buckets/<bucket>/zip")
def zip_folder(bucket: str, query: ZipQuery) -> bytes:
    """Download a folder as a zip file.

    Omitted and renamed files are listed in the archive's `NOTES.txt`. If an error occurs during
    the download, the connection is aborted.
    """


@route("POST", "/v1/buckets/<bucket>/zip")
def zip_files(bucket: str, query: ZipQuery) -> bytes:
    """Download selected files and subfolders as a zip file."""


@route("GET", "/v1/buckets/<bucket>/zip/link")
def get_zip_link(bucket: str, query: ZipQuery) -> ZipLink:
    """Get a presigned URL for downloading a zip file with POST."""
