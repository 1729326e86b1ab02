"""A misspelled action allows nothing, and is found in the source even if no test runs its line."""

import ast
import re
from collections import defaultdict
from difflib import get_close_matches

import attrs
import pytest

from dynamo.errors import AccessDenied
from dynamo.features.access.gate import AccessGate
from dynamo.features.access.rules.action_names import ACTION_CLASSES
from dynamo.features.access.rules.decision import KNOWN_ACTIONS
from dynamo.features.access.rules.minio_rules import FORCE_DELETE
from dynamo.features.access.rules.s3_actions import ACTIONS, UNSUPPORTED_ACTIONS
from dynamo.features.s3.operation_names import COPY_OPERATIONS
from dynamo.http.route_description import description_of
from tests.support.keyed_store import APP, NOBODY, ROOT, Store, s3_operations
from tests.support.routes import find_apis
from tests.support.s3 import ADMIN
from tests.support.sources import MODULES, definitions, name_of, tree_of

ROUTE_REQUIREMENTS = {
    *("admin", "observe", "metrics", "any key", "signer", "identity", "handler", "greeting"),
    *("nothing", "see bucket", "make bucket", "own bucket", *ACTION_CLASSES, *ACTIONS),
}
VALID_NAMES = {*KNOWN_ACTIONS, *ACTION_CLASSES, *UNSUPPORTED_ACTIONS, FORCE_DELETE, ""}
"""The empty name stands for the action of the current S3 request."""

SOURCES = [
    path for path in MODULES if re.match("dynamo/(features|rest)/(?!.*rules/routes)", name_of(path))
]
OTHER_ACTIONS = re.compile(r"features/(apply|audit|lifecycle)/|/sts\.py")
"""Modules in which a parameter `action` is no permission."""

NAMES_OPERATIONS = re.compile(r"s3/(api|operation_names|access/arguments|validation/\w+)\.py")
"""Modules that also name S3 operations, such as DeleteObjects."""

XML_NAME = re.compile(r"\w+(Result|Response|Output)|(?!Get|Put)\w+Configuration")
SETTING_NAMES = {action.removeprefix("Get") for action in ACTIONS}


@pytest.fixture(scope="module")
def action_positions():
    """Return the positions of the arguments that are actions, by the name of the function."""
    positions = defaultdict(set)
    for path in SOURCES:
        if OTHER_ACTIONS.search(name_of(path)):
            continue
        for function in definitions(path):
            if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
                names = [each.arg for each in function.args.args if each.arg != "self"]
                for position, name in enumerate(names):
                    if re.fullmatch(r"(\w+_)?actions?", name):
                        positions[function.name].add(position)
    return positions


def list_strings(expression, variables):
    """Return the literals that an expression can yield. Each variable is followed once."""
    match expression:
        case ast.Constant(value=str(text)):
            return [text]
        case ast.Name(id=name):
            parts = variables.pop(name, [])
        case ast.IfExp():
            parts = [expression.body, expression.orelse]
        case ast.Tuple() | ast.List() | ast.Set():
            parts = expression.elts
        case ast.BoolOp() | ast.Dict():
            parts = expression.values
        case ast.Starred() | ast.Subscript():
            parts = [expression.value]
        case _:
            parts = []
    return [text for part in parts for text in list_strings(part, variables)]


def find_misspellings(tree, action_positions, operation_names=()):
    """Return the unknown names that are passed as an action, or that resemble one."""
    variables = defaultdict(list)
    arguments = []
    words = set()
    for node in ast.walk(tree):
        match node:
            case ast.Constant(value=str(text)) if re.fullmatch("[A-Z][A-Za-z]{6,}", text):
                words.add(text)
            case ast.Call(func=ast.Attribute(attr=name) | ast.Name(id=name)):
                arguments += [node.args[i] for i in action_positions[name] if i < len(node.args)]
                arguments += [each.value for each in node.keywords if each.arg == "action"]
            case ast.Assign(targets=[ast.Name(id=name)]):
                variables[name].append(node.value)
            case ast.For(target=ast.Name(id=name)) | ast.comprehension(target=ast.Name(id=name)):
                variables[name].append(node.iter)
    names = {text for argument in arguments for text in list_strings(argument, variables)}
    for word in words.difference(VALID_NAMES, SETTING_NAMES, operation_names):
        if not XML_NAME.fullmatch(word) and get_close_matches(word, KNOWN_ACTIONS, cutoff=0.85):
            names.add(word)
    return names - VALID_NAMES


def test_every_action_in_the_source_is_known(action_positions):
    operation_names = {each.name for each in s3_operations()} | set(COPY_OPERATIONS.values())
    misspellings = {}
    for path in SOURCES:
        other_names = operation_names if NAMES_OPERATIONS.search(name_of(path)) else ()
        if names := find_misspellings(tree_of(path), action_positions, other_names):
            misspellings[name_of(path)] = names
    assert misspellings == {}


@pytest.mark.parametrize(
    "source",
    [
        'access.require("DeleteObjects", bucket)',
        'access.load_and_require("delete", bucket)',
        'authorize_change(access, "RemoveFile", bucket, key)',
        'replace(operation, action="Upload")',
        'name = "read" if is_read else "wirte"; access.is_allowed(name, bucket)',
        'for name in ("read", "lsit"): access.enforce_explicit_deny(name, bucket)',
        'is_upload = operation.action == "PutObjcet"',
        'BY_NOTE = {TAGS: "PutObjectTaging"}',
    ],
)
def test_a_misspelling_is_found(action_positions, source):
    assert len(find_misspellings(ast.parse(source), action_positions)) == 1


def test_every_route_declares_a_known_requirement():
    for api in find_apis():
        for name, handler in api.app.endpoints.items():
            assert description_of(handler).needs in ROUTE_REQUIREMENTS, name
    assert {operation.action for operation in s3_operations()} <= KNOWN_ACTIONS


@pytest.fixture(scope="module")
def store():
    return Store()


@pytest.mark.parametrize("token", [ROOT, APP, NOBODY, ADMIN])
def test_no_client_passes_a_check_of_an_unknown_action(store, monkeypatch, token):
    check_route = AccessGate.check

    def check_unknown_action(gate, request, arguments):
        request.description = attrs.evolve(request.description, needs="DeleteObjects")
        with pytest.raises(ValueError, match="is not a requirement"):
            check_route(gate, request, arguments)
        access = request.access
        for check in (access.require, access.is_allowed, access.enforce_explicit_deny):
            with pytest.raises(ValueError, match="is not an action"):
                check("DeleteObjects", "box")
        raise AccessDenied("checked", "Each check has refused.")

    monkeypatch.setattr(AccessGate, "check", check_unknown_action)
    assert b"Each check has refused" in store.call(token, "GET /v1/buckets/box/objects/open").body
