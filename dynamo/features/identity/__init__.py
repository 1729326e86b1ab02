"""Temporary credentials (STS) and single sign-on (OpenID Connect).

A role is an access key. A session is a set of temporary credentials, whose state is sealed in its
token, so no node stores it. The `access` feature has sessions verified here (`SessionVerifier`),
and enforces their limits.

    service         assembles these parts for a node
    sessions        issues and verifies temporary credentials
    sts             the STS actions of the S3 port
    registry        stores issuers and trust rules, which `issuers_api` manages
    logouts         records who was logged out
    web_identity    verifies an identity token, and chooses its access key
    issuer_client   sends requests to an issuer
    issuer_cache    decides when signing keys are fetched again
    sign_in_api     the console's authorization code flow
    user_info       completes the claims of that flow
    rules/          formats and validation, without I/O
"""
