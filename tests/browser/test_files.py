"""Sorting, zip files, tags and previews on the Files page, by keyboard and on a narrow screen."""

import json
import zipfile
from pathlib import Path

import pytest

from tests.browser.conftest import Open
from tests.browser.test_pages import CONTRAST, no_markup
from tests.support.browser import Page
from tests.support.served_cluster import ServedCluster

LONG = "The report of the northern harbour with all its appendices 2025-final.pdf"
NAMES = ("<img src=x onerror=alert(1)>", LONG, "line\nbreak", "up/../../x")
ROWS = "[...document.querySelectorAll('.list [data-name]')].map(row => row.dataset.name)"

MANY_FILES = """(real => window.fetch = (path, options) => {
  if (!path.includes("/objects?")) return real(path, options);
  const asked = new URLSearchParams(path.split("?")[1]), first = Number(asked.get("start_after"));
  const objects = Array.from({length: Math.min(asked.get("limit"), COUNT - first)}, (_, at) => (
    {key: `${first + at + 1}`.padStart(5, "0"), size: first + at}));
  const next = first + objects.length < COUNT ? objects.at(-1).key : null;
  return Promise.resolve(Response.json({objects, prefixes: [], next}));
})(fetch)"""
"""Lets each folder seem to have COUNT files, which grow with their names."""

ANSWER_WITH = """(real => window.fetch = (path, options) => (path.endsWith(".pdf")
  ? Promise.resolve(new Response("<p>%PDF-", {headers: {"Content-Type": "text/html"}}))
  : real(path, options)))(fetch)"""
"""Lets a PDF file turn into a web page."""


@pytest.fixture
def page(show: Open) -> Page:
    cluster = ServedCluster(1)
    cluster.fill("docs", *NAMES)
    opened = show(cluster, "files/docs/", width=400)
    opened.wait(f"{ROWS}.length === {len(NAMES)}")
    return opened


def use(page: Page, text: str, key: str = "Enter") -> None:
    """Press a key on the button or the link whose text or label begins like this."""
    found = (
        "[...document.querySelectorAll(':is(main, dialog) :is(a, button, input)')].findLast(each =>"
        f" (each.ariaLabel ?? each.textContent).startsWith({json.dumps(text)}))"
    )
    page.wait(found)
    page.js(f"{found}.focus()")
    page.press(key)


def test_selected_files_are_saved_as_a_zip_file(page: Page, tmp_path: Path) -> None:
    page.call("Page.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    end = "document.querySelector('[data-name^=The] .end')"
    assert page.js(f"{end}.textContent").endswith("2025-final.pdf")
    assert page.js(f"{end}.getBoundingClientRect().right") < 400
    for name in ("line", "up"):
        use(page, f"Select {name}", " ")
    use(page, "Download as zip")
    page.wait_for_text("among your browser's downloads")
    page.wait_for_download()
    with zipfile.ZipFile(tmp_path / "docs.zip") as opened:
        *files, notes = opened.namelist()
        assert [opened.read(name) for name in files] == [b"text"] * 2
        assert (notes, [name for name in files if ".." in name]) == ("NOTES.txt", [])
    assert (page.js(CONTRAST), no_markup(page)) == ([], True)
    assert page.js("document.documentElement.scrollWidth") == 400


def test_a_download_that_is_rejected_leaves_the_page_and_reports_why(page: Page) -> None:
    page.go(page.js("location.href") + "up/")
    page.wait(f"{ROWS}.length === 1")
    page.js(
        f"fetch('v1/buckets/docs/objects/{NAMES[3].replace('/', '%2F')}', {{method: 'DELETE'}})"
    )
    use(page, "Download folder as zip")
    page.wait_for_text("The download did not begin. Bucket 'docs' has no file")
    page.errors[:] = [error for error in page.errors if "status of 404" not in error]


@pytest.mark.parametrize("count", [pytest.param(10_000, marks=pytest.mark.long), 10_001])
def test_sorting_covers_all_pages_and_says_where_it_ends(page: Page, count: int) -> None:
    page.js(MANY_FILES.replace("COUNT", str(count)))
    use(page, "Size")
    page.wait(f"{ROWS}[0] === '10000'")
    assert ("are sorted, up to “10000”" in page.text()) == (count > 10_000)
    use(page, "Next")
    page.wait(f"{ROWS}[0] === '09800'")
    use(page, "Size")
    page.wait(f"{ROWS}[0] === '00001' && document.querySelector('.number[aria-sort=ascending]')")
    use(page, "Name")
    page.wait("!document.body.innerText.includes('are sorted')")


def test_tags_are_added_and_removed(page: Page) -> None:
    use(page, "<img")
    use(page, "Add tags")
    page.wait("document.querySelector('dialog')")
    page.write("stage")
    use(page, "Add a tag")
    page.write("__proto__")
    page.press("Tab")
    page.write("a value")
    page.press("Enter")
    page.wait("document.querySelectorAll('.tags li').length === 2")
    use(page, "Edit tags")
    use(page, "Remove this tag")
    use(page, "Save")
    page.wait("document.querySelector('.tags ul').innerText === '__proto__ a value'")
    assert (page.js(CONTRAST), no_markup(page)) == ([], True)
    assert page.js("document.documentElement.scrollWidth") == 400


def test_the_preview_of_a_pdf_file_is_never_a_web_page(page: Page) -> None:
    if not page.js("navigator.pdfViewerEnabled"):
        pytest.skip("This browser has no viewer for PDF files.")
    use(page, "The report")
    use(page, "Show the PDF")
    page.wait_for_text("This is not a PDF file.")
    page.js(ANSWER_WITH)
    use(page, "Show the PDF")
    page.wait("document.querySelector('iframe').contentDocument.contentType === 'application/pdf'")


def test_without_keys_a_download_has_the_name_of_the_file(page: Page, tmp_path: Path) -> None:
    upload = {"method": "PUT", "headers": {"Content-Disposition": "inline; filename=invoice.bat"}}
    page.js(f"fetch('v1/buckets/docs/objects/Köln.txt', {json.dumps(upload)}).then(() => null)")
    page.call("Page.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    page.js("location.hash = '#/files/docs/Köln.txt'")
    page.click(".details a[download]")
    page.wait_for_download()
    assert [path.name for path in tmp_path.iterdir()] == ["Köln.txt"]
