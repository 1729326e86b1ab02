"""A minimal JavaScript bundler, so that a console page loads in one request.

`app.js` is bundled with its imports, and each lazily loaded page with the imports that `app.js`
lacks. Only the console's forms of `import` and `export` are recognized, at the start of a line.
Circular imports are not supported. JSDoc comments on lines of their own are left out.
"""

import json
import re
from collections.abc import Mapping

ENTRY_MODULE = "app.js"

_IMPORT = re.compile(r'^import (?:\{([^}]*)\}|\* as (\w+)) from "\./([^"]+)";', re.MULTILINE)
_DYNAMIC_IMPORT = re.compile(r'\bimport\("\./([^"]+)"\)')
_EXPORT_DECLARATION = re.compile(
    r"^export ((?:async )?(?:function\*?|const|class) (\w+))", re.MULTILINE
)
_EXPORT_LIST = re.compile(r"(?:^|(?<=;))export ?\{([^}]*)\};", re.MULTILINE)
_UNSUPPORTED_STATEMENT = re.compile(r"^(?:import|export) .*", re.MULTILINE)
_DOC_COMMENT = re.compile(r"^ */\*\*(?:(?!\*/|@license).)*\*/\n", re.MULTILINE | re.DOTALL)

_REGISTRY = """const $bodies = {}, $done = {};
export const $define = (name, body) => void ($bodies[name] ??= body);
export const $need = name => ($done[name] ??= $bodies[name]());
"""
_USE_REGISTRY = f'import {{$define, $need}} from "./{ENTRY_MODULE}";\n'


def bundle_scripts(sources: Mapping[str, str]) -> dict[str, str]:
    """Return the text to serve for `app.js` and for each page. `sources` has all modules by name.

    Raise `ValueError` for a module that cannot be joined.
    """
    entry_modules = _list_dependencies(ENTRY_MODULE, sources)
    bundles = {ENTRY_MODULE: _REGISTRY + _bundle_modules(ENTRY_MODULE, entry_modules, sources)}
    for page in {name for source in sources.values() for name in _DYNAMIC_IMPORT.findall(source)}:
        page_modules = [
            name for name in _list_dependencies(page, sources) if name not in entry_modules
        ]
        bundles[page] = _USE_REGISTRY + _bundle_modules(page, page_modules, sources)
    return bundles


def _list_dependencies(name: str, sources: Mapping[str, str]) -> list[str]:
    """Return a module and all that it imports, directly or not."""
    modules: list[str] = []

    def visit(import_chain: tuple[str, ...]) -> None:
        if import_chain[-1] not in sources or import_chain[-1] in import_chain[:-1]:
            raise ValueError(
                f"A module is missing, or these form a circle: {' > '.join(import_chain)}."
            )
        if import_chain[-1] not in modules:
            for *_, dependency in _IMPORT.findall(sources[import_chain[-1]]):
                visit((*import_chain, dependency))
            modules.append(import_chain[-1])

    visit((name,))
    return modules


def _bundle_modules(main: str, names: list[str], sources: Mapping[str, str]) -> str:
    """Return a script that defines these modules, runs `main`, and exports what `main` exports."""
    export_list = ", ".join(_parse_exports(sources[main]))
    run_statement = f"export const {{{export_list}}} = $need({json.dumps(main)});\n"
    modules = (_wrap_module(name, _DOC_COMMENT.sub("", sources[name])) for name in names)
    return "".join(modules) + run_statement


def _parse_exports(source: str) -> dict[str, str]:
    """Map a module's exported names to their local names."""
    exports = {name: name for _, name in _EXPORT_DECLARATION.findall(source)}
    for export_list in _EXPORT_LIST.findall(source):
        exports |= {words[-1]: words[0] for words in map(str.split, export_list.split(","))}
    return exports


def _wrap_module(name: str, source: str) -> str:
    def rewrite_import(match: re.Match[str]) -> str:
        names = match[2] or "{" + match[1].replace(" as ", ": ") + "}"
        return f"const {names} = $need({json.dumps(match[3])});"

    body = _EXPORT_LIST.sub("", _EXPORT_DECLARATION.sub(r"\1", _IMPORT.sub(rewrite_import, source)))
    if (unsupported := _UNSUPPORTED_STATEMENT.search(body)) is not None:
        raise ValueError(
            f"{name} has a form of import or export that is not known: {unsupported[0]}"
        )
    export_list = ", ".join(
        public if public == local else f"{public}: {local}"
        for public, local in _parse_exports(source).items()
    )
    return f"$define({json.dumps(name)}, () => {{\n{body}\nreturn {{{export_list}}};\n}});\n"
