"""Chromium uploads to the Django recipe, and verifies the certificate of the store."""

import random
from collections.abc import Callable, Iterator

import pytest

from tests.recipes.recipe import Recipe
from tests.support.browser import Browser

pytestmark = [
    pytest.mark.live,
    pytest.mark.long,
    pytest.mark.repetition,
    pytest.mark.needs("chromium"),
]

MB = 1_000_000
USE_STORAGE = """
import os
from django.core.files.base import ContentFile
from django.core.files.storage import default_storage as storage
content = os.urandom(9_000_000)
first = storage.save("reports/a.bin", ContentFile(content))
second = storage.save("reports/a.bin", ContentFile(b"other"))
assert first != second
assert storage.open(first).read() == content
storage.delete(first)
storage.delete(second)
"""
"""What a `FileField` does. The first file takes two parts."""


class HostBrowser(Browser):
    """A browser on the recipe's host that trusts the cluster's CA."""

    def __init__(self, recipe: Recipe) -> None:
        self._recipe = recipe
        recipe.shell.run(
            "mkdir -p .pki/nssdb; certutil -d sql:$HOME/.pki/nssdb -N --empty-password\n"
            "certutil -d sql:$HOME/.pki/nssdb -A -n dynamo -t C,, -i /etc/dynamo/ca.pem"
        )
        super().__init__()

    def _command(self) -> Iterator[str]:
        yield from (*self._recipe.host.enter, "env", f"HOME={self._recipe.folder}")
        yield from super()._command()
        yield "--no-sandbox"  # On the host, it runs as root.


def test_django(start_recipe: Callable[[str], Recipe]) -> None:
    recipe = start_recipe("django")
    recipe.follow("runserver")
    recipe.shell.wait_until("curl -s localhost:8000 || ! kill -0 $!")
    recipe.shell.run(f"python -m django shell -c '{USE_STORAGE}'")
    photo = recipe.folder / "Köln 1.jpg"
    photo.write_bytes(random.Random(1).randbytes(9 * MB))
    film = recipe.folder / "film.mp4"
    film.write_bytes(bytes(20 * MB + 1))
    downloads = recipe.folder / "downloads"

    with HostBrowser(recipe) as browser:
        page = browser.open("http://localhost:8000/")
        page.choose(photo)
        page.wait("document.querySelector('a') || document.querySelector('p').innerText")
        assert page.text("a").endswith("-Köln_1.jpg"), page.errors
        assert "https://s3.example.com:9001/media" in page.requested
        assert recipe.list_objects() == {f"files/{page.text('a')}": 9 * MB}

        page.call("Page.setDownloadBehavior", behavior="allow", downloadPath=str(downloads))
        page.click("a")
        page.wait_for_download()
        assert (downloads / page.text("a")).read_bytes() == photo.read_bytes()

        page.choose(film)
        page.wait_for_text("The upload failed")
        assert "EntityTooLarge" in page.text()
        page.leave_by("document.querySelector('button').click()")
        assert recipe.list_objects() == {}
    recipe.check_completion()
