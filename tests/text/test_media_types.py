"""The media types that `dynamo cp` stores."""

from dynamo.text.media_types import guess_media_type


def test_the_files_of_a_web_site_have_a_type() -> None:
    found = [guess_media_type(name)[0] for name in ("a.webp", "b/C.WOFF2", "d.html", "e.unknown")]
    assert found == ["image/webp", "font/woff2", "text/html", None]


def test_sounds_and_videos_have_the_types_that_browsers_play() -> None:
    found = [guess_media_type(f"a.{ending}")[0] for ending in ("wav", "ogg", "m4a", "m4v", "mkv")]
    assert found == ["audio/x-wav", "audio/ogg", "audio/mp4", "video/mp4", "video/x-matroska"]
