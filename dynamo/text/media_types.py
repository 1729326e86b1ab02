"""Media types by file name. They do not depend on the machine's `mime.types`."""

from functools import cache
from mimetypes import MimeTypes

_OWN_TYPES = {
    "application/atom+xml": ".atom",
    "application/dash+xml": ".mpd",
    "application/geo+json": ".geojson",
    "application/json": ".map",
    "application/ld+json": ".jsonld",
    "application/rss+xml": ".rss",
    "application/xhtml+xml": ".xhtml",
    "audio/ogg": ".oga",
    "audio/x-wav": ".wav",
    "image/apng": ".apng",
    "image/webp": ".webp",
    "text/calendar": ".ics",
    "video/mp4": ".m4v",
    "video/x-matroska": ".mkv",
    "video/x-msvideo": ".avi",
}
"""Those that Python lacks, or spells in a way that browsers and players do not know."""


def guess_media_type(name: str) -> tuple[str | None, str | None]:
    """Return the media type and the compression that a file name suggests, None if unknown."""
    return _load_types().guess_type(name)


@cache
def _load_types() -> MimeTypes:
    types = MimeTypes()
    for media_type, extensions in _OWN_TYPES.items():
        for extension in extensions.split():
            types.add_type(media_type, extension)
    return types
