"""The settings of a bucket, for a key that may read and change only some of them."""

import pytest_twisted

from tests.browser.test_protection import (
    answer,
    expect,
    fill,
    node,
    open_as,
    press,
    put,
    read,
    save,
)
from tests.features.access.policies import allow, deny, document

__all__ = ["node"]


@pytest_twisted.ensureDeferred
async def test_the_page_shows_and_changes_what_the_key_may(node, browser):
    await put(node, "buckets/box", {"conflicts": "latest"})
    await put(node, "buckets/box/settings", {"old_versions": {"days": 9}, "encryption": True})
    actions = "PutBucketVersioning *BucketCORS *BucketObjectLockConfiguration"
    policy = document(allow(actions, "box"), deny("ListAllMyBuckets", "*"))
    await put(node, "keys/clerk/policy", policy)
    page = open_as(browser, node, "clerk", "settings/box")
    expect(page, "needs the permission s3:GetLifecycleConfiguration.")
    for name in ("Expiry", "Web site", "Encryption"):
        assert "Not shown" in page.text(f"[aria-label='{name}']")

    press(page, "[aria-label^='Old versions: ']")
    expect(page, "Each file becomes its own first version.")
    assert "this many days" not in page.text("dialog")
    answer(page, "Switch on")
    expect(page, "What is replaced or deleted can be restored.")

    press(page, "[aria-label^='Other web sites: ']")
    fill(page, site="https://example.com")
    answer(page, "Allow it")
    expect(page, "Some sites may use the files")

    press(page, "[aria-label^='Object lock: ']")
    save(page)
    press(page, "[name=understood]")
    answer(page, "Make the change")
    expect(page, "On, without a default retention")
    assert (await read(node, "box/settings"))["old_versions"]["days"] == 9

    await put(node, "keys/clerk/policy", document(allow("*", "*"), deny("*Lock*", "box")))
    page.leave_by("location.reload()")
    expect(page, "needs the permission s3:GetBucketObjectLockConfiguration.")
    page.close()
