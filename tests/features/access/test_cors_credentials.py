"""Under `/v1`, no response lets a page of another origin use the browser's remembered password."""

from tests.features.access.test_rest_cors import ALLOWED, SITE, allow
from tests.support.linked_store import LinkedStore

CREDENTIALS = "access-control-allow-credentials"


def test_an_early_refusal_allows_credentials_only_on_the_s3_port() -> None:
    store = LinkedStore()
    allow(store, "GET")
    link = store.link()
    for _, site in store.cluster.nodes["n1"].client_ports.sites:
        site.budget.add(site.budget.limit)
    rest = store.visit("GET", link, Origin=SITE)
    s3 = store.ask("GET", "/box/a", headers={"Origin": SITE})
    for answer, credentials in ((rest, None), (s3, "true")):
        assert (answer.status, answer.headers[ALLOWED]) == (503, SITE)
        assert answer.headers.get(CREDENTIALS) == credentials
