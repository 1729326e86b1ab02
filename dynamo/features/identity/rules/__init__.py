"""The logic of temporary credentials and single sign-on, without I/O.

- `session_token`: the format of temporary credentials
- `login_facts`: fits a person's claims into a session token
- `sts_requests`: the parameters of STS requests
- `identity_token`: the checks of JSON Web Tokens and signing keys
- `trust`: the format of issuers, trust rules and logouts, and the matching of claims
- `github`: the trust rules that anybody's repository on GitHub can match
- `claims`: what is known about a person, from the token and from UserInfo
- `qualifiers`: which issuers a policy's `jwt:` or `ISSUER:` stands for
"""
