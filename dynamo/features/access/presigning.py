"""Signs a URL with the secret that a client has used, so that it ends when that secret does."""

from dynamo.features.access.credentials import Credentials, Principal
from dynamo.features.access.rules.signature_v4 import presign_query
from dynamo.http.query import Parameters


def presign_as(
    client: Principal,
    credentials: Credentials,
    *,
    method: bytes,
    path: bytes,
    host: bytes,
    parameters: Parameters,
    seconds: int,
) -> tuple[bytes, int]:
    """Return the query of a presigned URL, and its expiry in milliseconds since the epoch."""
    now = credentials.wall_clock()
    if client.session is None:
        signer_id = client.key_id or ""
        expires_at = credentials.keys.cap_at_secret_expiry(signer_id, client.secret, now + seconds)
    else:
        signer_id = client.session.id
        expires_at = min(now + seconds, client.session.expires_s)
        seconds = max(min(seconds, client.session.expires_s - int(now)), 1)
        parameters = [*parameters, (b"X-Amz-Security-Token", client.session_token.encode())]
    query = presign_query(method, path, host, signer_id, client.secret, now, seconds, parameters)
    return query, int(expires_at * 1000)
