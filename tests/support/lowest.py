"""Prints the requirements for a test with the lowest versions that `setup.py` allows.

Each dependency of the node is pinned to its lower bound. The tools of developers are not pinned.
"""

import ast
import re
from pathlib import Path

SETUP = Path(__file__).parents[2] / "setup.py"


def requirements(setup: Path = SETUP) -> tuple[list[str], list[str]]:
    """Return the requirements of the node, and those of all extras."""
    needed: list[str] = []
    tools: list[str] = []
    for node in ast.walk(ast.parse(setup.read_text())):
        if isinstance(node, ast.keyword) and node.arg == "install_requires":
            needed = _texts(node.value)
        elif isinstance(node, ast.Assign) or (
            isinstance(node, ast.keyword) and node.arg == "extras_require"
        ):
            tools += [text for text in _texts(node.value) if re.match(r"[\w.-]+>=|types-", text)]
    return needed, tools


def lowest(requirement: str) -> str:
    """Return the requirement, pinned to its lower bound."""
    match = re.match(r"([\w.-]+)>=([\w.]+)", requirement)
    assert match is not None, f"{requirement} has no lower bound"
    return f"{match[1]}=={match[2]}"


def _texts(tree: ast.AST) -> list[str]:
    constants = (node.value for node in ast.walk(tree) if isinstance(node, ast.Constant))
    return [value for value in constants if isinstance(value, str)]


if __name__ == "__main__":
    needed, tools = requirements()
    print("\n".join([*map(lowest, needed), *tools]))
