"""Finds trust rules for GitHub Actions that a stranger's repository can match.

All of GitHub shares one issuer. Anybody can choose a branch, an environment, a workflow, an
audience and the format of `sub`, call a public reusable workflow, or register a similar name.
"""

import re
from collections.abc import Mapping

from dynamo.features.access.rules.people import to_qualifier

_SHARED_ISSUER = "token.actions.githubusercontent.com"
"""An enterprise's own issuer has a path, or another host."""

_OWNER_CLAIM = "repository_owner|repository_owner_id|repository_id|enterprise|enterprise_id"
_PATH_CLAIM = "repo|repository|workflow_ref"
"""The claims whose values begin with the owner's name."""

_FIXED_OWNER = re.compile(rf"({_OWNER_CLAIM}):[^*:]+(:|$)|({_PATH_CLAIM}):[^*:/@]+([/@]|$)")
_FIXED_SUBJECT = re.compile(rf"([^*]*:)?({_FIXED_OWNER.pattern})")

OWNER_ADVICE = (
    "Add a claim such as repository=OWNER/NAME or repository_owner=OWNER, with no * in the owner."
)


def admits_strangers(issuer_url: str, claims: Mapping[str, str]) -> bool:
    """Return True if a rule for GitHub's shared issuer fixes no owner of repositories."""
    return to_qualifier(issuer_url) == _SHARED_ISSUER and not any(
        _FIXED_SUBJECT.match(pattern) if name == "sub" else _FIXED_OWNER.match(f"{name}:{pattern}")
        for name, pattern in claims.items()
    )
