"""A minimal JavaScript bundler, so that a console page loads in one request.

`app.js` is bundled with its imports, and each lazily loaded page with the imports that `app.js`
lacks. Only the console's forms of `import` and `export` are recognized, at the start of a line.
Circular imports are not supported.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping

FIRST = "app.js"

_IMPORT = re.compile(r'^import (?:\{([^}]*)\}|\* as (\w+)) from "\./([^"]+)";', re.MULTILINE)
_LATER = re.compile(r'\bimport\("\./([^"]+)"\)')
_DECLARED = re.compile(r"^export ((?:async )?(?:function\*?|const|class) (\w+))", re.MULTILINE)
_LISTED = re.compile(r"(?:^|(?<=;))export ?\{([^}]*)\};", re.MULTILINE)
_OTHER = re.compile(r"^(?:import|export) .*", re.MULTILINE)

_REGISTRY = """const $bodies = {}, $done = {};
export const $define = (name, body) => void ($bodies[name] ??= body);
export const $need = name => ($done[name] ??= $bodies[name]());
"""
_USE_REGISTRY = f'import {{$define, $need}} from "./{FIRST}";\n'


def join_scripts(sources: Mapping[str, str]) -> dict[str, str]:
    """Return the text to serve for `app.js` and for each page. `sources` has all modules by name.

    Raise `ValueError` for a module that cannot be joined.
    """
    first = _imported_by(FIRST, sources)
    joined = {FIRST: _REGISTRY + _join(FIRST, first, sources)}
    for page in {name for text in sources.values() for name in _LATER.findall(text)}:
        more = [name for name in _imported_by(page, sources) if name not in first]
        joined[page] = _USE_REGISTRY + _join(page, more, sources)
    return joined


def _imported_by(name: str, sources: Mapping[str, str]) -> list[str]:
    """Return a module and all that it imports, directly or not."""
    found: list[str] = []

    def visit(way: tuple[str, ...]) -> None:
        if way[-1] not in sources or way[-1] in way[:-1]:
            raise ValueError(f"A module is missing, or these form a circle: {' > '.join(way)}.")
        if way[-1] not in found:
            for *_, other in _IMPORT.findall(sources[way[-1]]):
                visit((*way, other))
            found.append(way[-1])

    visit((name,))
    return found


def _join(main: str, names: list[str], sources: Mapping[str, str]) -> str:
    """Return a script that defines these modules, runs `main`, and exports what `main` exports."""
    exported = ", ".join(_exports(sources[main]))
    run = f"export const {{{exported}}} = $need({json.dumps(main)});\n"
    return "".join(_define(name, sources[name]) for name in names) + run


def _exports(text: str) -> dict[str, str]:
    """Map a module's exported names to their local names."""
    found = {name: name for _, name in _DECLARED.findall(text)}
    for listed in _LISTED.findall(text):
        found |= {words[-1]: words[0] for words in map(str.split, listed.split(","))}
    return found


def _define(name: str, text: str) -> str:
    def need(match: re.Match[str]) -> str:
        names = match[2] or "{" + match[1].replace(" as ", ": ") + "}"
        return f"const {names} = $need({json.dumps(match[3])});"

    body = _LISTED.sub("", _DECLARED.sub(r"\1", _IMPORT.sub(need, text)))
    if (other := _OTHER.search(body)) is not None:
        raise ValueError(f"{name} has a form of import or export that is not known: {other[0]}")
    exported = ", ".join(a if a == b else f"{a}: {b}" for a, b in _exports(text).items())
    return f"$define({json.dumps(name)}, () => {{\n{body}\nreturn {{{exported}}};\n}});\n"
