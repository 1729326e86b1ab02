"""Converts the source's bucket settings with the parsers of the S3 port, which are slow to load."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from itertools import count
from xml.etree.ElementTree import SubElement

import attrs
import msgspec

from dynamo.errors import CallersFault, UnsupportedFeature
from dynamo.features.access.rules import cors
from dynamo.features.access.rules.bucket_rules import (
    BLOCK,
    OWNERSHIP,
    POLICY,
    PublicAccessBlock,
    parse_new_policy,
    rules_from_properties,
)
from dynamo.features.feed.rules.subscriptions import NOTIFICATION, REPLICATION
from dynamo.features.lifecycle import aws_format
from dynamo.features.lifecycle.rules import LIFECYCLE, encode_rules
from dynamo.features.migration.rules.policies import convert_minio_policy, may_allow_uploads
from dynamo.features.migration.rules.protocol import SourceSettings
from dynamo.features.migration.rules.state import choose_settings
from dynamo.features.object_lock.s3_operations import read_lock_config
from dynamo.features.s3.access.cors import read_cors_rules
from dynamo.features.s3.access.policies import parse_ownership, reject_acl_grants
from dynamo.features.s3.errors import malformed_xml
from dynamo.features.s3.tagging import read_tags
from dynamo.features.s3.xml import parse_xml
from dynamo.features.tags.rules import BUCKET_TAGS_MAX, TAGS
from dynamo.features.webhooks.rules.notification import Notification, WebhookStart
from dynamo.features.webhooks.s3_operations import read_event_rules, require_webhooks
from dynamo.features.website.rules import WEBSITE, encode_site
from dynamo.features.website.s3_operations import read_site
from dynamo.kernel.coordinator.extension_points import SettingsReview
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.encryption import ENCRYPTION
from dynamo.kernel.model.formats.settings import label_of
from dynamo.kernel.model.formats.versions import LOCK, VERSIONING
from dynamo.kernel.model.merged_settings import Value
from dynamo.kernel.model.names import decode_text
from dynamo.rest.bucket_properties import overlay_documents
from dynamo.text.xml_tree import parse_xml_tree

QUOTA = "max_bytes"

_STORED_NAMES = {
    "versioning": VERSIONING,
    "object-lock": LOCK,
    "encryption": ENCRYPTION,
    "tagging": TAGS,
    "cors": cors.CORS,
    "lifecycle": LIFECYCLE,
    "notification": NOTIFICATION,
    "policy": POLICY,
    "publicAccessBlock": BLOCK,
    "ownershipControls": OWNERSHIP,
    "website": WEBSITE,
    "replication": REPLICATION,
}
"""The settings by their names in S3. Each is validated against those before it."""

_POSTPONED = (LIFECYCLE, NOTIFICATION, POLICY, BLOCK, OWNERSHIP, WEBSITE, QUOTA)
"""The settings that would delete, announce, publish or refuse the files of an incomplete bucket."""

_BLOCK_ELEMENTS = (
    *("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"),
)
"""In the order of the fields of `PublicAccessBlock`."""


@attrs.define(eq=False, repr=False)
class SettingsConverter:
    """Converts the settings of one bucket, and collects what stays behind or changes."""

    review: SettingsReview
    bucket: str
    is_minio: bool
    webhook_names: Collection[str]
    webhook_start: WebhookStart
    losses: list[str] = attrs.field(factory=list)
    warnings: list[str] = attrs.field(factory=list)

    def choose_changes(
        self,
        settings: SourceSettings,
        properties: BucketProperties,
        copied: Mapping[str, str],
        is_finish: bool,
    ) -> tuple[dict[str, Value], dict[str, str]]:
        """Return the settings to write now, and the new value of `MigrationState.copied`."""
        self.losses = []
        self.warnings = []
        values = self._convert(settings, properties)
        for name in choose_settings(properties, copied, values)[2]:
            label = "quota" if name == QUOTA else label_of(name)
            self.losses.append(
                f"The setting {label!r} stays behind, because the bucket has its own here."
            )
        due_values = {n: value for n, value in values.items() if is_finish or n not in _POSTPONED}
        return choose_settings(properties, copied, due_values)[:2]

    def _convert(self, settings: SourceSettings, properties: BucketProperties) -> dict[str, Value]:
        """Return the stored form of each readable setting, or None if the source gives none."""
        values = dict[str, Value]()
        if "quota" not in settings.unread:
            values[QUOTA] = settings.quota_bytes or None
        for s3_name, name in _STORED_NAMES.items():
            if s3_name in settings.unread:
                continue
            values[name] = None
            try:
                if (document := settings.documents.get(s3_name)) and (
                    text := self._convert_document(name, document)
                ):
                    self._check_access(name, text, properties)
                    self.review.check(self.bucket, properties, {name: text})
                    properties = overlay_documents(properties, {name: text})
                    values[name] = text
            except (CallersFault, UnsupportedFeature) as error:
                self.losses.append(f"The setting {s3_name!r} stays behind. {error}")
        policy = values.get(POLICY)
        if self.is_minio and isinstance(policy, str) and may_allow_uploads(policy):
            values[BLOCK] = msgspec.json.encode(PublicAccessBlock(ignore_public_acls=True)).decode()
            self.warnings.append(
                "The policy allows anonymous uploads, so the bucket ignores public ACLs, as in "
                "MinIO. An upload could otherwise publish itself."
            )
        return values

    def _check_access(self, name: str, text: str, properties: BucketProperties) -> None:
        """Raise if an access setting could have another effect here than in the source."""
        if name == OWNERSHIP and text == "BucketOwnerEnforced":
            reject_acl_grants(not rules_from_properties(self.bucket, properties).acl.is_private)
        # A policy of the bucket's own is kept, so the source's then publishes nothing.
        is_new_policy = name == POLICY and not properties.document(POLICY)
        if is_new_policy and not self.is_minio and parse_new_policy(text, self.bucket).is_public:
            raise UnsupportedFeature(
                "It allows public access, which the source may block, also for a whole account. "
                "If the bucket should be public, set the policy here. It applies at once, so "
                "first set the source's public access block here, if it has one. With "
                "--accept-loss, the whole policy stays behind, including any Deny."
            )

    def _convert_document(self, name: str, document: bytes) -> str:
        ids = (f"rule-{number}" for number in count(1))
        if name == VERSIONING:
            return self._convert_versioning(document)
        if name == LOCK:
            return read_lock_config(parse_xml(document, "ObjectLockConfiguration"))
        if name == ENCRYPTION:
            return self._convert_encryption(document)
        if name == TAGS:
            tag_set = parse_xml(document, "Tagging").find("TagSet")
            return "" if tag_set is None else read_tags(tag_set, BUCKET_TAGS_MAX)
        if name == cors.CORS:
            return cors.encode_rules(read_cors_rules(parse_xml(document, "CORSConfiguration")))
        if name == LIFECYCLE:
            root = parse_xml(document, "LifecycleConfiguration")
            for tag in root.iter("Tag"):
                if self.is_minio and len(tag) and tag.find("Value") is None:
                    SubElement(tag, "Value")  # MinIO omits an empty one.
            return encode_rules(aws_format.read_rules(root, lambda: next(ids)))
        if name == NOTIFICATION:
            root = parse_xml(document, "NotificationConfiguration")
            rules = read_event_rules(root, lambda: next(ids))
            require_webhooks(rules, self.webhook_names)
            return Notification().with_rules(rules, self.webhook_start).encode()
        if name == POLICY:
            return self._convert_policy(decode_text(document))
        if name == BLOCK:
            root = parse_xml(document, "PublicAccessBlockConfiguration")
            flags = (root.findtext(tag, "").strip().lower() == "true" for tag in _BLOCK_ELEMENTS)
            return msgspec.json.encode(PublicAccessBlock(*flags)).decode()
        if name == OWNERSHIP:
            root = parse_xml(document, "OwnershipControls")
            return parse_ownership(root.findtext("Rule/ObjectOwnership", ""))
        if name == WEBSITE:
            return encode_site(read_site(parse_xml(document, "WebsiteConfiguration")))
        raise UnsupportedFeature("Set up a mirror with `dynamo mirror add` after the finish.")

    def _convert_versioning(self, document: bytes) -> str:
        try:
            root = parse_xml_tree(document)
        except ValueError as error:
            raise malformed_xml(f"It {error}.") from None
        if root.find("ExcludedPrefixes") is not None or root.findtext("ExcludeFolders") == "true":
            self.losses.append("Exclusions from versioning stay behind. All files get versions.")
        status = root.findtext("Status", "")
        return status if status in ("Enabled", "Suspended") else ""

    def _convert_encryption(self, document: bytes) -> str:
        root = parse_xml(document, "ServerSideEncryptionConfiguration")
        algorithm = root.findtext("Rule/ApplyServerSideEncryptionByDefault/SSEAlgorithm", "")
        if algorithm.startswith("aws:"):
            self.warnings.append("The default encryption becomes SSE-S3 in place of SSE-KMS.")
        return algorithm and "AES256"

    def _convert_policy(self, text: str) -> str:
        converted_text = convert_minio_policy(text) if self.is_minio else text
        if converted_text != text:
            self.warnings.append(
                "The policy is rewritten, so that it applies only to anonymous clients, as in "
                "MinIO. A Deny would otherwise apply to access keys too."
            )
        return converted_text
