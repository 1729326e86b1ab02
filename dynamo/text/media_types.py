"""Media types by file name. They do not depend on the machine's `mime.types`."""

from functools import cache
from mimetypes import MimeTypes

_MISSING_IN_PYTHON = {
    "application/atom+xml": ".atom",
    "application/dash+xml": ".mpd",
    "application/epub+zip": ".epub",
    "application/geo+json": ".geojson",
    "application/json": ".map",
    "application/ld+json": ".jsonld",
    "application/rss+xml": ".rss",
    "application/vnd.ms-fontobject": ".eot",
    "application/vnd.openxmlformats-officedocument.presentationml.presentation": ".pptx",
    "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet": ".xlsx",
    "application/vnd.openxmlformats-officedocument.wordprocessingml.document": ".docx",
    "application/xhtml+xml": ".xhtml",
    "application/yaml": ".yaml .yml",
    "audio/flac": ".flac",
    "audio/mp4": ".m4a",
    "audio/ogg": ".oga .ogg",
    "font/otf": ".otf",
    "font/ttf": ".ttf",
    "font/woff": ".woff",
    "font/woff2": ".woff2",
    "image/apng": ".apng",
    "image/jxl": ".jxl",
    "image/webp": ".webp",
    "text/calendar": ".ics",
    "text/markdown": ".md",
    "video/mp4": ".m4v",
    "video/ogg": ".ogv",
    "video/x-matroska": ".mkv",
}


def guess_media_type(name: str) -> tuple[str | None, str | None]:
    """Return the media type and the compression that a file name suggests, None if unknown."""
    return _load_types().guess_type(name)


@cache
def _load_types() -> MimeTypes:
    types = MimeTypes()
    for media_type, extensions in _MISSING_IN_PYTHON.items():
        for extension in extensions.split():
            types.add_type(media_type, extension)
    return types
