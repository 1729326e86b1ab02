"""Writes addresses that only the publisher knows into a copy of the sources."""

import re
from pathlib import Path

from tools.release.project import CHART, ReleaseError, read, read_version, search


def check_registry(registry: str) -> None:
    """Refuse a name that `docker tag` would refuse only after all tests have run."""
    if registry != registry.lower():
        raise ReleaseError(f"REGISTRY must be in lower case. Make it {registry.lower()}.")


def pin_chart_image(sources: Path, registry: str) -> None:
    """Make the release's image the chart's default. With `latest`, an upgrade replaces no pod."""
    name = f"{CHART}/values.yaml"
    line = search(sources, name, r"^(image: .+)")
    image = f"{registry}/dynamo-node:{read_version(sources)}".removeprefix("/")
    text = read(sources, name)
    (sources / name).write_text(text.replace(line, f"image: {image}"), encoding="utf-8")


def link_to_repository(sources: Path, url: str) -> None:
    """Add project URLs, and make the README's links absolute, because an index shows it alone."""
    tag = f"v{read_version(sources)}"
    pages = f"{url}/blob/{tag}"
    readme = read(sources, "README.md").replace("](#", "](README.md#")
    readme = re.sub(r'( src="| srcset="|!\[[^]]*\]\()(?!\w+:)', rf"\1{url}/raw/{tag}/", readme)
    readme = re.sub(r"\]\((?!\w+:)", f"]({pages}/", readme)
    (sources / "README.md").write_text(readme, encoding="utf-8")
    # The sdist includes this file, so every wheel that is built from it has the URLs too.
    (sources / "setup.cfg").write_text(
        "[metadata]\n"
        "project_urls =\n"
        f"    Source = {url}\n"
        f"    Documentation = {pages}/docs/README.md\n"
        f"    Changelog = {pages}/CHANGELOG.md\n"
        f"    Issues = {url}/issues\n"
    )
