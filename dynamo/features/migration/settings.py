"""Converts the source's bucket settings with the parsers of the S3 port, which are slow to load."""

from collections.abc import Collection, Mapping
from itertools import count
from urllib.parse import urlsplit
from xml.etree.ElementTree import Element, SubElement

import attrs
import msgspec

from dynamo.api.model import SettingValue
from dynamo.api.settings import PublicAccessBlock
from dynamo.errors import CallersFault, UnsupportedFeature
from dynamo.features.access.rules import cors
from dynamo.features.access.rules.bucket_rules import (
    BLOCK,
    OWNERSHIP,
    POLICY,
    parse_new_policy,
    rules_from_properties,
)
from dynamo.features.feed.rules.subscriptions import NOTIFICATION, REPLICATION
from dynamo.features.lifecycle import aws_format
from dynamo.features.lifecycle.rules import LIFECYCLE, encode_rules
from dynamo.features.migration.rules.policies import convert_minio_policy
from dynamo.features.migration.rules.protocol import SourceSettings
from dynamo.features.migration.rules.state import SourceIdentity, choose_settings
from dynamo.features.object_lock.s3_operations import read_lock_config
from dynamo.features.s3.access.cors import read_cors_rules
from dynamo.features.s3.access.policies import parse_ownership, reject_acl_grants
from dynamo.features.s3.errors import malformed_xml
from dynamo.features.s3.tagging import read_tags
from dynamo.features.s3.validation.documents import strip_unknown_elements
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

_PUBLIC_POLICY = (
    "It allows public access, which the source may block, also for a whole account. If the bucket "
    "should be public, set the policy here. It applies at once, so first set the source's public "
    "access block here, if it has one."
)
_DENYING_POLICY = (
    "It has a Deny, which could lock out every key here, because accounts, networks and encryption "
    "keys differ from the source's. Adapt the policy, and set it with `dynamo bucket policy` "
    "before the finish."
)
_WHOLE_POLICY = "With --accept-loss, the source's whole policy is dropped, including any Deny."

_R2_DOMAIN = ".r2.cloudflarestorage.com"
_R2_LOCKS = (
    "R2 does not reveal bucket locks to an S3 client, so any stay behind, and lifecycle rules may "
    "then delete the files that they protect. Look at the bucket's settings in Cloudflare's "
    "dashboard. If it has no lock rule, add --accept-loss. Otherwise first disable its lifecycle "
    "rules there, and lock the files here after the finish."
)


@attrs.define(eq=False, repr=False)
class SettingsConverter:
    """Converts the settings of one bucket, and collects what stays behind or changes."""

    review: SettingsReview
    bucket: str
    source: SourceIdentity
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
    ) -> tuple[dict[str, SettingValue], dict[str, str]]:
        """Return the settings to write now, and the new value of `MigrationState.copied`."""
        self.losses = []
        self.warnings = []
        values = self._convert(settings, properties)
        for name in choose_settings(properties, copied, values)[2]:
            label = "quota" if name == QUOTA else label_of(name)
            self._name_loss(name, label, ", because the bucket has its own here.")
        if (urlsplit(self.source.url).hostname or "").endswith(_R2_DOMAIN):
            self.losses.append(_R2_LOCKS)
        due_values = {n: value for n, value in values.items() if is_finish or n not in _POSTPONED}
        return choose_settings(properties, copied, due_values)[:2]

    def _convert(
        self, settings: SourceSettings, properties: BucketProperties
    ) -> dict[str, SettingValue]:
        """Return the stored form of each readable setting, or None if the source gives none."""
        values = dict[str, SettingValue]()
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
                self._name_loss(name, s3_name, f". {error}")
        return values

    def _name_loss(self, name: str, label: str, reason: str) -> None:
        # Without its Deny, the rest of a policy would allow more than in the source.
        consequence = f" {_WHOLE_POLICY}" if name == POLICY else ""
        self.losses.append(f"The setting {label!r} stays behind{reason}{consequence}")

    def _check_access(self, name: str, text: str, properties: BucketProperties) -> None:
        """Raise if an access setting could have another effect here than in the source."""
        if name == OWNERSHIP and text == "BucketOwnerEnforced":
            reject_acl_grants(not rules_from_properties(self.bucket, properties).acl.is_private)
        # A policy of the bucket's own is kept, so the source's then has no effect.
        if name != POLICY or self.source.is_minio or properties.document(POLICY):
            return
        policy = parse_new_policy(text, self.bucket)
        reasons = [_PUBLIC_POLICY] if policy.is_public else []
        if any(statement.effect == "deny" for statement in policy.statements):
            reasons.append(_DENYING_POLICY)
        if reasons:
            raise UnsupportedFeature(" ".join(reasons))

    def _convert_document(self, name: str, document: bytes) -> str:
        ids = (f"rule-{number}" for number in count(1))
        if name == VERSIONING:
            return self._convert_versioning(document)
        if name == LOCK:
            return self._convert_lock(document)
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
                if self.source.is_minio and len(tag) and tag.find("Value") is None:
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

    def _convert_lock(self, document: bytes) -> str:
        """Keep object lock, which the files' locks need, even if a default stays behind."""
        root = _parse_unchecked(document, "ObjectLockConfiguration")
        names = []
        for default in root.findall("Rule/DefaultRetention"):
            others = [child for child in default if child.tag not in ("Mode", "Days", "Years")]
            names += [child.tag for child in others if len(child) or child.text]
            default[:] = [child for child in default if child not in others]
            if others and default.find("Days") is None and default.find("Years") is None:
                root[:] = [child for child in root if child.tag != "Rule"]
        for name in names + strip_unknown_elements(root, "MalformedXML"):
            self.losses.append(
                f"{name} of the setting 'object-lock' stays behind, because this store lacks such "
                "a lock. To protect new files, set a default retention with `dynamo bucket lock` "
                "after the finish."
            )
        return read_lock_config(root)

    def _convert_versioning(self, document: bytes) -> str:
        root = _parse_unchecked(document)
        if "Enabled" in (root.findtext("MfaDelete"), root.findtext("MFADelete")):
            self.losses.append(
                "MFA delete stays behind. To protect versions here, deny s3:DeleteObjectVersion "
                "in the bucket's policy, or use `dynamo bucket lock` after the finish."
            )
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
        converted_text = convert_minio_policy(text) if self.source.is_minio else text
        if converted_text != text:
            self.warnings.append(
                "The policy is rewritten, so that it applies only to anonymous clients, as in "
                "MinIO. A Deny would otherwise apply to access keys too."
            )
        return converted_text


def _parse_unchecked(document: bytes, root_tag: str = "") -> Element:
    """Parse a document with the elements that the S3 port would refuse."""
    try:
        root = parse_xml_tree(document)
    except ValueError as error:
        raise malformed_xml(f"It {error}.") from None
    if root_tag not in ("", root.tag):
        raise malformed_xml(f"It is no {root_tag}.")
    return root
