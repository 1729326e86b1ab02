"""Checks and builds a release: the sdist, the wheels, the chart and their checksums."""

import argparse
import sys

from tools.release.build import build_release
from tools.release.project import ROOT, ReleaseError, list_tags, read_version


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tag", help="the release's tag; by default that of the current commit")
    tag = parser.parse_args().tag
    try:
        tags = [tag] if tag else list_tags(ROOT)
        build_release(ROOT, tags)
    except ReleaseError as error:
        sys.exit(f"No release was built.\n{error}")
    print(*sorted(f"dist/{file.name}" for file in (ROOT / "dist").iterdir()), sep="\n")
    if not tags:
        print(f"This is a trial build. To check the release list, add TAG=v{read_version(ROOT)}.")


if __name__ == "__main__":
    main()
