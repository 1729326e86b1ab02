"""Uploads a local path for `dynamo cp`, and tells the user about its parts."""

import os
import shlex
import stat
import sys

from dynamo.cli.support.session import warn
from dynamo.cli.support.terminal import print_message
from dynamo.client.calls import NodeAnswer
from dynamo.client.multipart import UploadTarget
from dynamo.client.upload import Uploader, UploadObserver
from dynamo.client.upload_source import ProgressCallback, unreadable_file_error
from dynamo.text.media_types import guess_media_type
from dynamo.text.phrases import render_size


class UploadMessages(UploadObserver):
    part_size_option = "--part-size 16MiB"

    def resuming(self, target: UploadTarget, stored_bytes: int) -> None:
        print_message(
            t"Resuming {target.path}. Of the {render_size(stored_bytes)} already stored, only "
            t"parts that differ are sent again."
        )

    def parts_unavailable(self) -> None:
        warn("--part-size is ignored. It needs a limits.max_object_bytes of at least 5MiB.")


def upload_path(
    uploader: Uploader, path: str, target: UploadTarget, on_progress: ProgressCallback
) -> NodeAnswer:
    """Upload a local file, pipe or device. A stream gets the content type that its key suggests."""
    if path == "-":
        return uploader.upload_stream(
            sys.stdin.buffer, _with_type(target, target.path.key), on_progress
        )
    try:
        with open(path, "rb") as file:
            if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
                return uploader.upload_stream(
                    file, _with_type(target, target.path.key), on_progress
                )
            name = os.path.realpath(path)
            return uploader.upload_file(file, _with_type(target, path), on_progress, name)
    except OSError as error:
        raise unreadable_file_error(error) from None


def check_readable(path: str) -> None:
    """Raise `Failure` if a path cannot be opened. A pipe is left alone."""
    try:
        if path != "-" and stat.S_ISREG(os.stat(path).st_mode):
            open(path, "rb").close()
    except OSError as error:
        raise unreadable_file_error(error) from None


def report_unfinished_uploads(uploader: Uploader) -> None:
    for target in list(uploader.unfinished_uploads.values()):
        print_message(
            t"The upload of {target.path} is unfinished. Repeat the command to resume it, or free "
            t"its space with `dynamo uploads rm {shlex.quote(str(target.path))}`."
        )


def _with_type(target: UploadTarget, name: str) -> UploadTarget:
    content_type, encoding = guess_media_type(name)
    if not content_type or encoding or "content-type" in target.headers:
        return target
    return target._replace(headers={**target.headers, "Content-Type": content_type})
