"""A setting that is written back as `GET` shows it changes nothing."""

import json

import msgspec
import pytest

from dynamo.api.settings import SettingsChange
from dynamo.features.access.rules.bucket_rules import POLICY
from dynamo.features.bucket_settings.rules.request import encode_documents
from dynamo.features.bucket_settings.rules.values import describe_settings
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.rest.bucket_properties import overlay_documents

RULES = [
    {"Filter": {}, "NoncurrentVersionExpiration": {"NoncurrentDays": 30}},
    {"Prefix": "logs/", "Expiration": {"Days": 7}},
    {"Filter": {"Prefix": ""}, "NoncurrentVersionExpiration": {"NoncurrentDays": 60}},
    {"Filter": {}, "Expiration": {"Days": 90}},
    {"Filter": {"Tag": {"Key": "a", "Value": "b"}}, "Expiration": {"Days": 1}},
]
DENIAL = {"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::b/*"}
SETTINGS = {
    "versioning": "on",
    "lifecycle": {"Rules": [rule | {"Status": "Enabled"} for rule in RULES]},
    "cors": [{"origins": ["*"], "methods": ["PUT", "GET"]}],
    "encryption": True,
    "website": {"error": "404.html", "rules": [{"prefix": "a/", "redirect": {"prefix": "b/"}}]},
    "policy": json.dumps({"Statement": [DENIAL]}),
    "default_retention": {"mode": "GOVERNANCE", "years": 1},
    "public_access_block": {},
    "tags": {"z": "1", "a": "2"},
}


@pytest.mark.parametrize("body", [{}, SETTINGS, {"website": {"moved": {"host": "example.com"}}}])
@pytest.mark.parametrize("is_reformatted", [False, True])
def test_no_setting_changes_when_it_is_written_back(body, is_reformatted) -> None:
    properties = BucketProperties(conflicts="latest")
    documents = encode_documents(msgspec.convert(body, SettingsChange), properties)
    for name, text in documents.items():
        if is_reformatted and text.startswith(("[", "{")):
            documents[name] = msgspec.json.format(text)
    properties = overlay_documents(properties, documents)
    settings = json.loads(msgspec.json.encode(describe_settings("b", properties)))
    for name in set(SettingsChange.__struct_fields__) - {"dry_run"}:
        change = msgspec.convert({name: settings[name]}, SettingsChange)
        assert encode_documents(change, properties) in ({}, {POLICY: settings["policy"]}), name
