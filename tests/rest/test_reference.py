"""The reference explains each route and error code of the forms and `/v1`, and no others."""

import ast
import re
from collections.abc import Iterator
from importlib import import_module
from types import ModuleType

from dynamo.errors import AccessDenied, BadRequest, DynamoError, OperationRefused
from tests.support.routes import find_apis
from tests.support.sources import MODULES, ROOT, name_of, tree_of

NOT_OF_A_NODE = ("dynamo/cli/", "dynamo/client/", "dynamo/demo/", "sim/")
TAKE_A_CODE = {error.__name__: error for error in (AccessDenied, BadRequest, OperationRefused)}
MAY_DEFINE_A_CODE = re.compile("|".join([*TAKE_A_CODE, r'code ?= ?"']))

ONLY_FOR_PEERS = {"bad_batch", "bad_fragment", "bad_graves", "bad_member", "bad_topic", "bad_tree"}
ONLY_ON_THE_S3_PORT = {
    *("bad_expiry", "bad_form_policy", "form_policy", "bad_offer", "unknown_action"),
    *("customer_key_blocked", "customer_key_unused", "wrong_customer_key"),
}
ONLY_AS_TEXT_IN_A_RESULT = {"locked"}


def read_explained(page: str, first_column: str) -> Iterator[str]:
    """Yield the first cell of each table row that has a meaning of at least three plain words."""
    text = (ROOT / "docs/reference" / page).read_text()
    for rows in re.findall(rf"^\| {first_column} \|.*\n.*\n((?:\|.*\n)+)", text, re.MULTILINE):
        for row in rows.splitlines():
            _, subject, meaning = row.split("|", 2)
            prose = re.sub(r"`.*?`|\]\(.*?\)", "", meaning)
            assert len(re.findall(r"[A-Za-z']+", prose)) >= 3, f"Explain {subject}"
            yield subject


def read_routes(cell: str) -> Iterator[tuple[str, str]]:
    """Yield methods and paths. A method without a path has the next one in the cell."""
    for methods, path in re.findall(r"([A-Z`, ]+) (/[^`]*)`", cell):
        for method in re.findall("[A-Z]+", methods):
            yield method, re.sub("[A-Z]+", "*", path)


def test_the_reference_explains_exactly_the_routes_of_a_node() -> None:
    served = {
        (method, re.sub("<.*?>", "*", rule.rule))
        for api in find_apis()
        for rule in api.app.url_map.iter_rules()
        for method in rule.methods
    }
    cells = [*read_explained("api.md", "Request"), *read_explained("routes.md", "Request")]
    explained = {route for cell in cells for route in read_routes(cell)}
    implied = {("HEAD", path) for method, path in explained if method == "GET"}
    assert explained | implied == served


def find_errors(node: ast.AST, module: ModuleType) -> Iterator[tuple[str, int | None]]:
    """Yield the code that a syntax node defines, with its status if that is evident."""
    match node:
        case ast.ClassDef(name=name):
            error = getattr(module, name, object)
            if issubclass(error, DynamoError) and error.http_status and "code" in vars(error):
                yield error.code, error.http_status
            if issubclass(error, tuple(TAKE_A_CODE.values())):
                for code in re.findall(r"__init__\('(\w+)'", ast.unparse(node)):
                    yield code, error.http_status
        case ast.Call(func=ast.Name(name), args=arguments) if name in TAKE_A_CODE:
            match arguments:
                case [ast.Constant(str(code)), _, ast.Constant(int(status))]:
                    yield code, status
                case [ast.Constant(str(code)), *_]:
                    yield code, TAKE_A_CODE[name].http_status
                case [ast.IfExp(_, ast.Constant(str(code)), ast.Constant(str(other_code))), _]:
                    yield code, TAKE_A_CODE[name].http_status
                    yield other_code, TAKE_A_CODE[name].http_status
                case [ast.Starred(ast.Name(constant))]:
                    instance = TAKE_A_CODE[name](*getattr(module, constant))
                    yield instance.code, instance.http_status
                case [ast.Name("code") | ast.Attribute(attr="code"), *_]:
                    pass  # This passes on a code that is defined elsewhere.
                case _:
                    raise AssertionError(f"Cannot find the code of {ast.unparse(node)}")
        case ast.keyword("code", ast.Constant(str(code))):
            yield code, None
        case ast.Assign([ast.Attribute(ast.Name("error"), "code")], ast.Constant(str(code))):
            yield code, None


def find_all_errors() -> Iterator[tuple[str, int | None]]:
    yield DynamoError.code, 500
    for path in MODULES:
        name = name_of(path)
        if not name.startswith(NOT_OF_A_NODE) and MAY_DEFINE_A_CODE.search(path.read_text()):
            module = import_module(name.removesuffix(".py").replace("/", "."))
            for node in ast.walk(tree_of(path)):
                yield from find_errors(node, module)


def test_the_reference_explains_exactly_the_error_codes_of_a_node() -> None:
    explained = {
        code: int(status)
        for cell in read_explained("errors.md", "Error")
        for status, codes in re.findall(r"(\d{3})(\D+)", cell)
        for code in re.findall(r"\w+", codes)
    }
    errors = set(find_all_errors())
    never_sent = ONLY_FOR_PEERS | ONLY_ON_THE_S3_PORT | ONLY_AS_TEXT_IN_A_RESULT
    assert never_sent.isdisjoint(explained)
    assert set(explained) | never_sent == {code for code, _ in errors}
    for code, status in errors:
        if status and code in explained:
            assert (code, explained[code]) in errors, f"{code} has status {status}"
