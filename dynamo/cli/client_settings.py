"""Configuration templates for S3 clients. `tests/clients` exercises all but mc's."""

import re
from string import Template
from urllib.parse import urlsplit

from dynamo.api.limits import REGION

KEY_ID = "YOUR-KEY-ID"
SECRET = "YOUR-SECRET"
"""Placeholders for the access key."""


def render_settings(
    client: str, url: str, key_id: str = KEY_ID, secret: str = SECRET, token: str = ""
) -> str:
    """Return the text that configures a client for the S3 API at `url`."""
    parts = urlsplit(url)
    is_secure = parts.scheme == "https"
    values = {
        "url": url,
        "scheme": parts.scheme,
        "address": parts.netloc,
        "host": parts.hostname,
        "port": parts.port or (443 if is_secure else 80),
        "secure": str(is_secure).lower(),
        "Secure": str(is_secure),
        "region": REGION,
        "key_id": key_id,
        "secret": secret,
        "token": token,
    }
    template = S3_CLIENTS[client]
    if token and client == "mc":
        template = _MC_WITH_TOKEN
    elif token:
        template = re.sub(r"""\$secret['"]?""", lambda match: match[0] + _TOKENS[client], template)
    return Template(template).substitute(values)


S3_CLIENTS = {
    "aws": """\
# Add this to ~/.aws/config, and then try: aws --profile dynamo s3 ls
[profile dynamo]
endpoint_url = $url
region = $region
aws_access_key_id = $key_id
aws_secret_access_key = $secret
""",
    "aws-js": """\
import { S3Client } from "@aws-sdk/client-s3";

const client = new S3Client({
  endpoint: "$url",
  region: "$region",
  forcePathStyle: true,
  credentials: { accessKeyId: "$key_id", secretAccessKey: "$secret" },
});
""",
    "boto3": """\
import boto3

client = boto3.client(
    "s3",
    endpoint_url="$url",
    region_name="$region",
    aws_access_key_id="$key_id",
    aws_secret_access_key="$secret",
)
""",
    "curl": """\
# This uploads a file. To download it, leave out --upload-file cat.jpg.
curl --aws-sigv4 aws:amz:$region:s3 --user '$key_id:$secret' \\
    --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \\
    --upload-file cat.jpg $url/BUCKET/cat.jpg
""",
    "deltalake": """\
from deltalake import DeltaTable

options = {
    "endpoint_url": "$url",
    "region": "$region",
    "access_key_id": "$key_id",
    "secret_access_key": "$secret",
    "allow_http": "true",
}
table = DeltaTable("s3://BUCKET/TABLE", storage_options=options)
""",
    "django": """\
# Add this to settings.py, and install django-storages[s3].
STORAGES = {
    "default": {
        "BACKEND": "storages.backends.s3.S3Storage",
        "OPTIONS": {
            "bucket_name": "BUCKET",
            "endpoint_url": "$url",
            "region_name": "$region",
            "access_key": "$key_id",
            "secret_key": "$secret",
        },
    },
    "staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"},
}
""",
    "mc": """\
# Run this once, and then try: mc ls dynamo
mc alias set dynamo $url '$key_id' '$secret' --api S3v4 --path on
""",
    "minio": """\
from minio import Minio

client = Minio(
    "$address",
    access_key="$key_id",
    secret_key="$secret",
    region="$region",
    secure=$Secure,
)
""",
    "minio-js": """\
import { Client } from "minio";

const client = new Client({
  endPoint: "$host",
  port: $port,
  useSSL: $secure,
  region: "$region",
  accessKey: "$key_id",
  secretKey: "$secret",
});
""",
    "obstore": """\
from obstore.store import S3Store

store = S3Store(
    "BUCKET",
    endpoint="$url",
    region="$region",
    access_key_id="$key_id",
    secret_access_key="$secret",
    client_options={"allow_http": True},
)
""",
    "pyarrow": """\
from pyarrow.fs import S3FileSystem

files = S3FileSystem(
    endpoint_override="$address",
    scheme="$scheme",
    region="$region",
    access_key="$key_id",
    secret_key="$secret",
)
""",
    "rclone": """\
# Add this to ~/.config/rclone/rclone.conf, and then try: rclone lsd dynamo:
[dynamo]
type = s3
provider = Other
endpoint = $url
region = $region
access_key_id = $key_id
secret_access_key = $secret
""",
    "restic": """\
# Set these variables, and then try: restic init
export RESTIC_REPOSITORY=s3:$url/BUCKET
export AWS_DEFAULT_REGION=$region
export AWS_ACCESS_KEY_ID='$key_id'
export AWS_SECRET_ACCESS_KEY='$secret'
""",
    "s3cmd": """\
# Save this as ~/.s3cfg, and then try: s3cmd ls
[default]
host_base = $address
host_bucket = $address
bucket_location = $region
use_https = $Secure
signurl_use_https = $Secure
access_key = $key_id
secret_key = $secret
""",
    "s3fs": """\
from s3fs import S3FileSystem

files = S3FileSystem(
    endpoint_url="$url",
    key="$key_id",
    secret="$secret",
    client_kwargs={"region_name": "$region"},
)
""",
}
"""Templates by client name. `render_settings` defines their variables."""

_TOKENS = {
    "aws": "\naws_session_token = $token",
    "aws-js": ', sessionToken: "$token"',
    "boto3": ',\n    aws_session_token="$token"',
    "curl": " \\\n    --header 'x-amz-security-token: $token'",
    "deltalake": ',\n    "session_token": "$token"',
    "django": ',\n            "security_token": "$token"',
    **dict.fromkeys(("minio", "obstore", "pyarrow"), ',\n    session_token="$token"'),
    "minio-js": ',\n  sessionToken: "$token"',
    "rclone": "\nsession_token = $token",
    "restic": "\nexport AWS_SESSION_TOKEN='$token'",
    "s3cmd": "\naccess_token = $token",
    "s3fs": ',\n    token="$token"',
}
"""The text that follows the secret in each template, if there is a session token."""

_MC_WITH_TOKEN = """\
# Set this variable, and then try: mc ls dynamo
export MC_HOST_dynamo='$scheme://$key_id:$secret:$token@$address'
"""

CA_VARIABLES = {
    **dict.fromkeys(S3_CLIENTS, "SSL_CERT_FILE"),
    **dict.fromkeys(("aws", "boto3", "django", "s3fs"), "AWS_CA_BUNDLE"),
    **dict.fromkeys(("aws-js", "minio-js"), "NODE_EXTRA_CA_CERTS"),
    "curl": "CURL_CA_BUNDLE",
}
"""The environment variable that sets each client's CA bundle."""
