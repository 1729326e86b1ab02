"""Tests of what nginx and HAProxy could change between a client and real nodes."""

import json
import resource
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from signal import SIGKILL, SIGTERM

import boto3
import pytest
import pytest_twisted
from botocore.config import Config

from dynamo.config.client_certificates import derive_client_ca_pems, issue_server_certificate
from tests.live.test_cli import dynamo
from tests.support.balancer_load import Load
from tests.support.balancers import KEY_ID, KEY_SECRET, PROGRAMS, SECRET, BalancedCluster
from tests.support.cluster import body_of
from tests.support.processes import (
    ASK_S,
    SMALL_RING,
    Client,
    Cluster,
    form,
    free_ports,
    reactor,
    until,
)

pytestmark = [pytest.mark.live, pytest.mark.long]

OBJECTS = "/v1/buckets/docs/objects"
INSIDE = "127.0.1.7"
OUTSIDE = "127.0.2.7"
# The profile "local" would declare a node dead that only waits for a busy processor.
PATIENT = {"gossip": {"profile": "lan"}, "limits": {"request_timeout": 30}}


@pytest_twisted.async_yield_fixture(scope="module", params=PROGRAMS)
async def cluster(request, tmp_path_factory):
    """One node with two processes, which forward requests to each other."""
    settings = {**PATIENT, "node": {"processes": 2}, "bootstrap": {"buckets": ["docs", "office"]}}
    made = BalancedCluster(request.param, tmp_path_factory.mktemp("balanced"), ["n1"], settings)
    try:
        await made.start()
        await made.steady()
        yield made
        assert made.tracebacks() == ""
    finally:
        await made.close()


@pytest.fixture
def s3(cluster):
    client = boto3.client(
        "s3",
        "us-east-1",
        endpoint_url=cluster.balancer.s3_url,
        verify=str(cluster.balancer.ca),
        aws_access_key_id=KEY_ID,
        aws_secret_access_key=KEY_SECRET,
        config=Config(signature_version="s3v4", proxies={}),
    )
    with closing(client):
        yield client


@pytest_twisted.ensureDeferred
async def test_the_name_and_idempotency_key_of_a_large_upload_pass_unchanged(cluster):
    body = body_of(3_000_000)
    for sent in (body, b"a retry changes nothing"):
        put = await cluster.ask("n1", "PUT", f"{OBJECTS}/a//b", sent, {"Idempotency-Key": "1"})
        assert put.status < 300, put
    assert (await cluster.ask("n1", "GET", f"{OBJECTS}/a//b")).body == body
    assert (await cluster.ask("n1", "GET", f"{OBJECTS}/a/b")).status == 404


@pytest_twisted.ensureDeferred
async def test_metadata_and_etag_pass_unchanged(cluster, s3):
    names = ["user_id", "app.version", *map(str, range(150))]
    sent = {"content-type": "text/html", **{f"x-dynamo-meta-{name}": "7" for name in names}}
    put = await cluster.ask("n1", "PUT", f"{OBJECTS}/page", b"<p>" * 999, sent)
    got = await cluster.ask("n1", "GET", f"{OBJECTS}/page", None, {"Accept-Encoding": "gzip"})
    assert got.headers.items() >= {**sent, "etag": put.headers["etag"]}.items()
    metadata = dict.fromkeys(names[:2], "7")
    s3.put_object(Bucket="docs", Key="s3", Body=b"x", Metadata=metadata)
    assert s3.head_object(Bucket="docs", Key="s3")["Metadata"] == metadata


@pytest_twisted.ensureDeferred
async def test_generated_urls_have_the_origin_that_the_client_used(cluster, s3):
    file = {"Bucket": "docs", "Key": "linked"}
    location = f"{cluster.balancer.s3_url}/docs/linked"
    upload = {**file, "UploadId": s3.create_multipart_upload(**file)["UploadId"]}
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]}
    done = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    assert done["Location"] == location
    post = s3.generate_presigned_post(**file)
    body, kind = form({**post["fields"], "file": b"content"})
    posted = await cluster.client.ask("POST", post["url"], body, {"Content-Type": kind})
    assert posted.headers["location"] == location
    headers = {**cluster.credentials_for("/v1/links"), "X-Forwarded-Host": "other.invalid"}
    for origin in (cluster.balancer.url, cluster.balancer.plain_url):
        wanted = b'{"bucket": "docs", "key": "linked"}'
        url = (await cluster.client.ask("POST", f"{origin}/v1/links", wanted, headers)).json()[
            "url"
        ]
        assert url.startswith(f"{origin}/")
        assert (await cluster.client.ask("GET", url)).body == b"content"


@pytest_twisted.ensureDeferred
async def test_a_policy_allows_one_network_whatever_a_client_claims(cluster, s3):
    condition = {
        "IpAddress": {"aws:SourceIp": "127.0.1.0/24"},
        "Bool": {"aws:SecureTransport": "true"},
    }
    allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Condition": condition}
    policy = {"Statement": [{**allow, "Resource": "arn:aws:s3:::office/*"}]}
    s3.put_bucket_policy(Bucket="office", Policy=json.dumps(policy))
    keys = "abcdefgh"  # Each process owns some of them.
    for key in keys:
        s3.put_object(Bucket="office", Key=key, Body=b"x")
    balancer = cluster.balancer
    folders = [
        f"{url}/file/office" for url in (balancer.url, balancer.plain_url, cluster["n1"].url)
    ]
    urls = [f"{each}/{key}" for each in (*folders, f"{balancer.s3_url}/office") for key in keys]

    async def find_allowed(source, claimed):
        client = Client(balancer.ca, source)
        headers = {"X-Forwarded-For": claimed, "X-Forwarded-Proto": "https"} if claimed else {}
        statuses = {url: (await client.ask("GET", url, None, headers)).status for url in urls}
        await client.close()
        assert set(statuses.values()) <= {200, 401, 403}
        return [url for url in urls if statuses[url] == 200]

    secure = [url for url in urls if url.startswith("https:")]

    async def is_in_force():
        return await find_allowed(INSIDE, "") == secure

    await until(is_in_force, "both processes have the policy")
    # The balancer overwrites the claim. A node takes its sender for an unlisted proxy.
    balanced = [url for url in secure if not url.startswith(folders[-1])]
    assert await find_allowed(INSIDE, OUTSIDE) == balanced
    assert await find_allowed(OUTSIDE, "") == []
    assert await find_allowed(OUTSIDE, INSIDE) == []


@pytest_twisted.ensureDeferred
async def test_the_audit_log_has_the_address_of_the_client(cluster):
    client = Client(cluster.balancer.ca, INSIDE)
    headers = {**cluster.credentials_for(OBJECTS), "X-Forwarded-For": OUTSIDE}
    await client.ask("PUT", cluster.url_for("n1", "/v1/buckets/audited"), None, headers)
    await client.close()

    async def find_addresses():
        entries = (await cluster.ask("n1", "GET", "/v1/audit")).json()["entries"]
        return {entry["address"] for entry in entries if "audited" in entry["target"]}

    assert await until(find_addresses, "the request is audited") == {INSIDE}


def test_thousands_of_idle_clients_block_nobody(cluster):
    with ExitStack() as stack:
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
        for _ in range(min(2000, limits[1] // 3)):
            # The timeout is below that after which the balancers close idle connections.
            connection = HTTPConnection("127.0.0.1", cluster.balancer.ports[8080], ASK_S / 2)
            stack.callback(connection.close)
            connection.request("HEAD", "/healthz")
            assert connection.getresponse().status == 200


@pytest_twisted.ensureDeferred
async def test_the_output_of_dynamo_connect_serves_both_ports(cluster, s3):
    printed = await dynamo(cluster, "connect", cluster.balancer.program)
    cluster.balancer.stop()
    await cluster.balancer.start(printed.stdout.decode())
    s3.put_object(Bucket="docs", Key="printed", Body=b"x")
    assert (await cluster.ask("n1", "GET", f"{OBJECTS}/printed")).body == b"x"


@pytest.mark.parametrize("program", PROGRAMS)
@pytest_twisted.ensureDeferred
async def test_no_request_fails_while_the_nodes_restart_in_turn(tmp_path, program):
    """The next node gets its signal as soon as `/readyz` of the previous one is 200."""
    cluster = BalancedCluster(program, tmp_path, settings=PATIENT | SMALL_RING)
    load = Load(cluster, clients=4, body_bytes_max=200_000, has_downloads=False)
    crashes = []
    try:
        await cluster.start()
        await cluster.steady()
        async with load.running():
            await load.wait_for(8)
            for node, number in zip(
                cluster.nodes.values(), (SIGKILL, SIGKILL, SIGTERM), strict=True
            ):
                sent = reactor.seconds()
                node.send(number)
                await node.ended()
                if number == SIGKILL:
                    crashes.append((sent, reactor.seconds()))
                await load.wait_for(40)
                node.start()
                await cluster.ready(node.name)
        failed = [each for each in load.exchanges if each.failure]
        assert [each for each in failed if not each.was_streaming(program, crashes)] == []
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()


@pytest_twisted.ensureDeferred
async def test_connect_prints_an_s3_endpoint_that_the_certificate_covers(tmp_path, monkeypatch):
    issued = issue_server_certificate(SECRET, "live", ["localhost"], time.time())
    pem = tmp_path / "node.pem"
    pem.write_bytes(issued.certificate + issued.key)
    (tmp_path / "ca.pem").write_bytes(derive_client_ca_pems([SECRET], "live"))
    monkeypatch.setenv("DYNAMO_CA", str(tmp_path / "ca.pem"))
    (port,) = free_ports(1)
    settings = {"tls": {"cert": str(pem), "key": str(pem)}, "listen": {"s3": f"127.0.0.1:{port}"}}
    cluster = Cluster(tmp_path, ["n1"], settings)
    cluster.client = Client(tmp_path / "ca.pem")
    cluster["n1"].url = f"https://localhost:{cluster['n1'].api}"
    try:
        await cluster.start()
        assert b"https://localhost:%d" % port in (await dynamo(cluster, "connect", "aws")).stdout
    finally:
        await cluster.close()
