"""The configuration of a bucket's web site (`?website`)."""

import re
from xml.etree import ElementTree

from dynamo.api.settings import Redirect, RedirectRule, Website
from dynamo.features.s3.bucket_configuration import change_configuration, read_configuration
from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import S3Error, invalid_argument, invalid_request, malformed_xml
from dynamo.features.s3.operations import Operations
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.uploads import read_verified_body
from dynamo.features.s3.xml import child_text, element, parse_xml, xml_response
from dynamo.features.website.rules import WEBSITE, decode_site, encode_site
from dynamo.http.errors import HttpResponse

_REDIRECT_ALL_TAG = "RedirectAllRequestsTo"

operations = Operations()


@operations.route("GET /bucket?website", "GetBucketWebsite")
async def get_website(store: S3Store, call: S3Call) -> HttpResponse:
    site = decode_site(read_configuration(call, WEBSITE))
    if site is None:
        raise S3Error(404, "NoSuchWebsiteConfiguration", "The bucket has no website configuration.")
    return xml_response(
        "WebsiteConfiguration",
        (
            _redirect_xml(_REDIRECT_ALL_TAG, site.moved) if site.moved else "",
            _optional_element("IndexDocument", Suffix=site.index or None),
            _optional_element("ErrorDocument", Key=site.error or None),
            element("RoutingRules", None, *map(_rule_xml, site.rules)) if site.rules else "",
        ),
    )


@operations.route("PUT /bucket?website", "PutBucketWebsite")
async def put_website(store: S3Store, call: S3Call) -> HttpResponse:
    call.access.require("configure", call.bucket)
    site = read_site(parse_xml(await read_verified_body(store, call), "WebsiteConfiguration", call))
    await change_configuration(store, call, {WEBSITE: encode_site(site)})
    return HttpResponse(200, [])


@operations.route("DELETE /bucket?website", "DeleteBucketWebsite")
async def delete_website(store: S3Store, call: S3Call) -> HttpResponse:
    await change_configuration(store, call, {WEBSITE: ""})
    return HttpResponse(204, [])


def read_site(root: ElementTree.Element) -> Website:
    if (redirect_all := root.find(_REDIRECT_ALL_TAG)) is not None:
        redirect = _read_redirect(redirect_all)
        if len(root) > 1 or not redirect.host:
            raise invalid_argument(
                f"{_REDIRECT_ALL_TAG} needs a HostName, and must be the only element."
            )
        return Website(moved=redirect)
    return Website(
        root.findtext("IndexDocument/Suffix", ""),
        root.findtext("ErrorDocument/Key", ""),
        tuple(map(_read_rule, root.iterfind("RoutingRules/RoutingRule"))),
    )


def _read_rule(rule: ElementTree.Element) -> RedirectRule:
    target = rule.find("Redirect")
    condition = rule.find("Condition")
    if target is None or not len(target):
        raise malformed_xml("A RoutingRule needs a Redirect that changes something.")
    redirect = _read_redirect(target)
    if condition is None:
        return RedirectRule(redirect)
    error_status = _read_status(condition, "HttpErrorCodeReturnedEquals")
    return RedirectRule(redirect, child_text(condition, "KeyPrefixEquals"), error_status)


def _read_redirect(target: ElementTree.Element) -> Redirect:
    host = child_text(target, "HostName") or ""
    protocol = child_text(target, "Protocol") or ""
    return Redirect(
        host,
        protocol,
        key=child_text(target, "ReplaceKeyWith"),
        prefix=child_text(target, "ReplaceKeyPrefixWith"),
        status=_read_status(target, "HttpRedirectCode"),
    )


def _read_status(parent: ElementTree.Element, name: str) -> int | None:
    text = child_text(parent, name)
    if text is None:
        return None
    if not re.fullmatch(r"\s*[0-9]{3}\s*", text):
        raise invalid_request(f"{name} must be an HTTP status.")
    return int(text)


def _rule_xml(rule: RedirectRule) -> str:
    condition = _optional_element(
        "Condition", KeyPrefixEquals=rule.prefix, HttpErrorCodeReturnedEquals=rule.error
    )
    return element("RoutingRule", None, condition, _redirect_xml("Redirect", rule.redirect))


def _redirect_xml(name: str, redirect: Redirect) -> str:
    return _optional_element(
        name,
        HostName=redirect.host or None,
        HttpRedirectCode=redirect.status,
        Protocol=redirect.protocol or None,
        ReplaceKeyPrefixWith=redirect.prefix,
        ReplaceKeyWith=redirect.key,
    )


def _optional_element(name: str, **children: object) -> str:
    """Return an element with the children that are not None, or "" if all are."""
    elements = [element(child, value) for child, value in children.items() if value is not None]
    return element(name, None, *elements) if elements else ""
