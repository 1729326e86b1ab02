"""Reads and checks `events.webhooks`, whose keys are names that the operator has chosen."""

import difflib
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from dynamo.config.schema import ConfigError, Webhook
from dynamo.config.secret_files import read_secret
from dynamo.config.validation import UNEXPANDED_VARIABLE, describe_value, quantity_error
from dynamo.kernel.settings import Seconds
from dynamo.text.decoding import has_unexpanded_variable
from dynamo.text.pem import read_certificates
from dynamo.text.urls import parse_url
from dynamo.text.values import MalformedQuantity, coerce_strings, describe_type
lazy from dynamo.http.certificates import read_authorities

SECTION = "events.webhooks"
NAME = re.compile(r"[A-Za-z0-9_.-]{1,64}")
_EXAMPLE = '{url: "http://192.0.2.7:8080/"}'
_SECRETS = ("token", "secret")
_RANGES = {"records_per_request": (1, 1000), "requests_at_once": (1, 256), "timeout": (1, 3600)}
KEYS = ("url", "token", "token_file", "secret", "secret_file", "ca", *_RANGES)


def read_webhooks(section: object, base: Path) -> dict[str, Webhook]:
    """Return the webhooks by name, or raise `ConfigError`. Relative paths start at `base`."""
    if section is None:
        return {}
    if not isinstance(section, Mapping):
        raise ConfigError(SECTION, f"has no names; put lines like NAME: {_EXAMPLE} under it")
    webhooks = {}
    for yaml_key, values in section.items():
        name = str(yaml_key)  # MinIO's users call their first webhook 1.
        if isinstance(yaml_key, bool) or not NAME.fullmatch(name):
            problem = "is not a name; use up to 64 letters, digits, '_', '.' and '-', in quotes"
            raise ConfigError(SECTION, f"{describe_value(yaml_key)} {problem}")
        webhooks[name] = _read_webhook(f"{SECTION}.{name}", values, base)
    return webhooks


def _read_webhook(section: str, values: object, base: Path) -> Webhook:
    if not isinstance(values, Mapping):
        raise ConfigError(section, f"has no keys; write NAME: {_EXAMPLE}")
    fields: dict[str, Any] = {}
    for key, value in values.items():
        if key not in KEYS:
            # Show only the first word: `token:VALUE` without a space would leak a secret.
            word = re.split(r"\W", str(key))[0]
            suggestions = difflib.get_close_matches(word, KEYS, 1)
            advice = (
                f"did you mean {suggestions[0]}: VALUE?"
                if suggestions
                else f"use {', '.join(KEYS)}"
            )
            raise ConfigError(f"{section}.{word}", f"is not a key; {advice}")
        if value is None:
            continue
        field = key.removesuffix("_file")
        if field in fields:
            raise ConfigError(f"{section}.{field}_file", f"conflicts with {field}; keep one")
        try:
            fields[field] = _read_value(key, value, base)
        except OSError as error:
            problem = f"{base / value} cannot be read ({error.strerror}); give a readable file"
            raise ConfigError(f"{section}.{key}", problem) from None
        except MalformedQuantity as error:
            raise quantity_error(
                MalformedQuantity(f"{section}.{key}", error.value, str(error))
            ) from None
        except ValueError as error:
            raise ConfigError(f"{section}.{key}", str(error)) from None
    if "url" not in fields:
        raise ConfigError(section, f"has no url; write NAME: {_EXAMPLE}")
    return Webhook(**fields)


def _read_value(key: str, value: object, base: Path) -> object:
    """Return the value for a field of `Webhook`. Raise `ValueError`, or `OSError` for a file."""
    if key in _RANGES:
        (low, high) = _RANGES[key]
        allowed_types = (int, float) if key == "timeout" else (int,)
        field_type = describe_type(Seconds if key == "timeout" else int)
        value = coerce_strings(value, field_type)
        if type(value) not in allowed_types or not low <= value <= high:  # type: ignore[operator]
            raise ValueError(
                f"{describe_value(value)} is not valid; use a number from {low} to {high}"
            )
        return value
    if not isinstance(value, str) or not value or "\0" in value:
        raise ValueError("is not a string; put it in quotes")
    if key == "url":
        if has_unexpanded_variable(value) and "://" not in value:
            raise ValueError(UNEXPANDED_VARIABLE)
        parse_url(value)
        return value
    if key == "ca":
        text = read_certificates((base / value).read_bytes())
        read_authorities(text)
        return text
    secret = value if key in _SECRETS else str(read_secret(base / value, is_list=False))
    if not re.fullmatch(r"[ -~]+", secret):
        raise ValueError("has characters that a header cannot carry; use letters and digits")
    return secret
