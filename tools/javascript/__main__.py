"""Usage: python -m tools.javascript eslint|tsc

If the checker cannot be installed, the check is skipped, unless the variable CI is set.
"""

import fcntl
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).parent
STATIC = Path("dynamo/features/console/static")
INSTALLED = Path(sys.prefix, "javascript")
NODE_MIN = int(json.loads((HERE / "package.json").read_text())["engines"]["node"].lstrip(">="))


class Unavailable(Exception):
    """The checkers cannot run on this machine."""


def has_node() -> bool:
    if not (shutil.which("node") and shutil.which("npm")):
        return False
    version = subprocess.check_output(["node", "--version"], text=True)
    return int(version.removeprefix("v").partition(".")[0]) >= NODE_MIN


def install() -> None:
    """Install the checkers into the Python environment, unless it has the locked versions."""
    if not has_node():
        raise Unavailable(f"it needs Node.js {NODE_MIN} or newer, with npm")
    wanted = (HERE / "package-lock.json").read_text()
    INSTALLED.mkdir(exist_ok=True)
    # `make --jobs` may start both checks at once.
    with open(INSTALLED / ".installed", "a+") as stamp:
        fcntl.flock(stamp, fcntl.LOCK_EX)
        stamp.seek(0)
        if stamp.read() == wanted:
            return
        stamp.truncate(0)
        for name in ("package.json", "package-lock.json"):
            shutil.copy(HERE / name, INSTALLED)
        options = ["--include=dev", "--ignore-scripts", "--no-audit", "--no-fund"]
        if subprocess.call(["npm", "ci", *options, "--loglevel=error"], cwd=INSTALLED):
            raise Unavailable("npm could not install it")
        stamp.write(wanted)


def list_unchecked() -> list[str]:
    lines = (HERE / "unchecked.txt").read_text().splitlines()
    return [line for line in lines if not line.startswith("#")]


def check(checker: str, scripts: Path) -> int:
    """Run a checker on the scripts of a folder, and return its exit status.

    It gets a copy, because only a comment in a file keeps `tsc` from checking that import.
    """
    with tempfile.TemporaryDirectory(dir=INSTALLED) as folder:
        copy = shutil.copytree(scripts, Path(folder, STATIC))
        for name in list_unchecked():
            if (path := copy / name).exists():
                path.write_bytes(b"// @ts-nocheck\n/* eslint-disable */\n" + path.read_bytes())
        for name in ("eslint.config.js", "tsconfig.json"):
            shutil.copy(HERE / name, folder)
        result = subprocess.run(
            [INSTALLED / "node_modules/.bin" / checker],
            cwd=folder,
            stdout=subprocess.PIPE,
            text=True,
        )
        print(result.stdout.replace(f"{folder}/", ""), end="")
        return result.returncode


def main() -> int:
    if sys.argv[1:] not in (["eslint"], ["tsc"]):
        sys.exit(__doc__)
    checker = sys.argv[1]
    try:
        install()
    except Unavailable as error:
        print(f"{checker} did not check the console's JavaScript: {error}.", file=sys.stderr)
        return 1 if os.environ.get("CI") else 0
    return check(checker, HERE.parents[1] / STATIC)


if __name__ == "__main__":
    sys.exit(main())
