"""Unmodified clients obtain temporary credentials, and use them."""

import io
import json
import time

import boto3
import jwt
import pytest
import requests
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.clients.s3_server import ADMIN_TOKEN, run
from tests.clients.test_javascript import PACKAGES
from tests.features.access.policies import allow, document
from tests.support.issuer import key_set, private_key
from tests.support.prerequisites import require

pytestmark = [pytest.mark.live, pytest.mark.slow]

ROLE = "arn:aws:iam::000000000000:role/tests"
REGION = "us-east-1"
ISSUER = "https://localhost/issuer"


@pytest.fixture(autouse=True)
def environment(server, home, monkeypatch):
    """Direct all AWS services to the cluster, so that no client contacts another host."""
    monkeypatch.setenv("AWS_ENDPOINT_URL", server.url)
    monkeypatch.setenv("AWS_REGION", REGION)
    monkeypatch.setenv("AWS_DEFAULT_REGION", REGION)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("CHECKPOINT_DISABLE", "1")


@pytest.fixture
def identity_token(server, bucket, home, monkeypatch):
    """Set the variables of a Kubernetes pod. The issuer has fixed keys, so nobody contacts it."""

    def call(method, path, **body):
        headers = {"Authorization": f"Bearer {ADMIN_TOKEN}"}
        url = server.cluster.url_for("n1", path)
        response = requests.request(method, url, json=body, headers=headers)
        assert response.ok, response.text
        return response.json()

    # Sessions end with their key, and botocore refreshes them in their last 5 minutes.
    key_id = call("POST", "/v1/keys", expires="290s")["id"]
    call("PUT", f"/v1/buckets/{bucket}/keys/{key_id}", right="owner")
    call("PUT", "/v1/issuers/pods", url=ISSUER, audiences=["store"], keys=json.dumps(key_set(1)))
    rule = call("POST", "/v1/trust-rules", issuer="pods", claims={"sub": bucket}, key_id=key_id)
    claims = {"iss": ISSUER, "aud": "store", "sub": bucket, "exp": int(time.time()) + 3600}
    token = jwt.encode(claims, private_key(1), "ES256", {"kid": "key-1"})
    (home / "token").write_text(f"{token}\n")
    monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", str(home / "token"))
    monkeypatch.setenv("AWS_ROLE_ARN", rule["role_arn"])
    return token


@pytest.fixture
def profile(server, home):
    """Configure clients to call AssumeRole with a permanent key."""
    (home / ".aws").mkdir()
    (home / ".aws/config").write_text(
        f"[default]\nrole_arn = {ROLE}\nsource_profile = parent\n"
        f"[profile parent]\naws_access_key_id = {server.key_id}\n"
        f"aws_secret_access_key = {server.secret}\n"
    )


def table_policy(bucket):
    listing = allow("ListBucket", bucket, Condition={"StringLike": {"s3:prefix": "table/*"}})
    return json.dumps(document(allow("GetObject PutObject", f"{bucket}/table/*"), listing))


def assume_role(server, bucket):
    sts = boto3.Session(server.key_id, server.secret).client("sts")
    issued = sts.assume_role(RoleArn=ROLE, RoleSessionName="job", Policy=table_policy(bucket))
    return [issued["Credentials"][n] for n in ("AccessKeyId", "SecretAccessKey", "SessionToken")]


def test_boto3_uploads_and_presigns_within_its_policy(server, bucket, samples):
    session = boto3.Session(*assume_role(server, bucket))
    session.client("s3").upload_file(str(samples.large), bucket, "table/large")
    for version in ("s3", "s3v4"):
        s3 = session.client("s3", config=Config(signature_version=version))
        for key, statuses in (("table/a", [204, 200]), ("beside", [403, 403])):
            post = s3.generate_presigned_post(bucket, key)
            link = s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": key})
            stored = requests.post(post["url"], post["fields"], files={"file": b"x"})
            assert [stored.status_code, requests.get(link).status_code] == statuses
    with pytest.raises(ClientError, match=r"\(AccessDenied\).* permanent access key"):
        session.client("sts").assume_role(RoleArn=ROLE, RoleSessionName="again")


def test_boto3_refreshes_credentials_from_variables_alone(identity_token, bucket):
    session = boto3.Session()
    first = session.get_credentials().access_key
    session.client("s3").put_object(Bucket=bucket, Key="a", Body=b"x")
    assert session.get_credentials().access_key != first
    assert ":assumed-role/" in session.client("sts").get_caller_identity()["Arn"]


def test_aws_cli(profile, server, bucket):
    run("aws", "s3", "cp", __file__, f"s3://{bucket}/a")
    server.s3.head_object(Bucket=bucket, Key="a")


@pytest.mark.parametrize("login", ["profile", "identity_token"])
def test_javascript_sdk(login, request, bucket, tmp_path):
    require("node")
    request.getfixturevalue(login)
    (tmp_path / "node_modules").symlink_to(PACKAGES)
    (tmp_path / "main.mjs").write_text(
        'import { S3 } from "@aws-sdk/client-s3";\n'
        "const s3 = new S3({ forcePathStyle: true });\n"
        f'await s3.putObject({{ Bucket: "{bucket}", Key: "a", Body: "x" }});\n'
        "console.log((await s3.config.credentials()).accessKeyId);\n"
    )
    assert run("node", "main.mjs", cwd=tmp_path).startswith("DT")


def test_minio_py(server, bucket):
    from minio import Minio, S3Error
    from minio.credentials import AssumeRoleProvider

    scheme, _, address = server.url.partition("://")
    provider = AssumeRoleProvider(
        sts_endpoint=server.url,
        access_key=server.key_id,
        secret_key=server.secret,
        policy=table_policy(bucket),
    )
    client = Minio(address, credentials=provider, secure=scheme == "https", region=REGION)
    client.put_object(bucket, "table/a", io.BytesIO(b"x"), 1)
    with pytest.raises(S3Error, match="AccessDenied"):
        client.put_object(bucket, "beside", io.BytesIO(b"x"), 1)


def test_minio_py_may_ask_for_the_lifetime_of_its_token(server, identity_token):
    from minio.credentials import WebIdentityProvider

    token = {"id_token": identity_token, "expires_in": "86400"}
    provider = WebIdentityProvider(jwt_provider_func=lambda: token, sts_endpoint=server.url)
    assert provider.retrieve().session_token


def test_pyiceberg_writes_only_its_own_table(server, bucket):
    import pyarrow
    from pyiceberg.catalog.sql import SqlCatalog

    names = ("s3.access-key-id", "s3.secret-access-key", "s3.session-token")
    settings = dict(zip(names, assume_role(server, bucket), strict=True))
    settings |= {"s3.endpoint": server.url, "s3.region": REGION, "s3.resolve-region": "false"}
    rows = pyarrow.table({"number": [1, 2, 3]})
    with SqlCatalog("tests", uri="sqlite:///:memory:", **settings) as catalog:
        catalog.create_namespace("db")
        table = catalog.create_table("db.table", rows.schema, f"s3://{bucket}/table")
        table.append(rows)
        assert table.scan().to_arrow().equals(rows)
        with pytest.raises(OSError, match=r"(?i)access.denied"):
            catalog.create_table("db.beside", rows.schema, f"s3://{bucket}/table2")
        with pytest.raises(OSError, match=r"(?i)access.denied"):
            table.io.new_output(f"s3://{bucket}/beside").create(overwrite=True).close()


def test_opentofu_validates_its_credentials(profile, server, bucket, tmp_path):
    require("tofu")
    backend = {
        "bucket": bucket,
        "key": "state",
        "use_path_style": True,
        "use_lockfile": True,
        "endpoints": dict.fromkeys(("s3", "sts", "iam"), server.url),
    }
    module = {"terraform": {"backend": {"s3": backend}}, "output": {"answer": {"value": 42}}}
    (tmp_path / "main.tf.json").write_text(json.dumps(module))
    run("tofu", "init", cwd=tmp_path)
    run("tofu", "apply", "-auto-approve", cwd=tmp_path)
    state = json.load(server.s3.get_object(Bucket=bucket, Key="state")["Body"])
    assert state["outputs"]["answer"]["value"] == 42
