"""A form can store metadata whose name no header can have. The file stays usable."""

import pytest

from tests.features.mirrors.test_delete_order import protocol  # noqa: F401
from tests.support.sites import make_sites, settle

# ruff: noqa: F811


@pytest.mark.parametrize("name", ["first name", "user[id]", "größe"])
def test_a_name_that_no_header_can_have_is_left_out(protocol, name):
    here, there = make_sites(1, 1)
    fields = {"key": "f", f"x-amz-meta-{name}": "1", "x-amz-meta-a_b.c": "2", "file": "x"}
    parts = (
        f'--b\r\nContent-Disposition: form-data; name="{field}"\r\n\r\n{value}\r\n'
        for field, value in fields.items()
    )
    form = f"{''.join(parts)}--b--\r\n".encode()
    kind = {"Content-Type": "multipart/form-data; boundary=b"}
    assert here.ask("POST", "/box", form, kind).status == 204
    headers = here.get("f").headers
    assert {n: v for n, v in headers.items() if "meta" in n} == {
        "x-amz-meta-a_b.c": "2",
        "x-amz-missing-meta": "1",
    }
    mirror = here.mirror_to(there)
    settle(here)
    assert there.get("f").headers["x-amz-meta-a_b.c"] == "2"
    assert here.verify(mirror) == {}
    is_kept = "x-amz-missing-meta" in there.get("f").headers
    assert bool(here.deliveries()[0]["omissions"]) != is_kept
