"""The only place that reads the wording of a node's error. Up to 0.11.0, errors have no `subject`.

The patterns match released messages, so they do not follow changes to today's.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

_SUBJECTS = {
    r"There is no (?:parameter|field) ['\"](.+?)['\"]": r"\1",
    r"The ring has no member named ['\"](.+)['\"]": r"\1",
    r"The metadata is larger": "metadata",
    r".* ask again with force": "force",
    r"\S+ cannot be used\. The target returned 403": "key_id",
}


def read_subject(error: Mapping[str, Any]) -> str:
    """Return the `subject` of an error document, or the one that an older node's `detail` names."""
    if error.get("subject"):
        return str(error["subject"])
    for pattern, subject in _SUBJECTS.items():
        if match := re.match(pattern, str(error.get("detail"))):
            return match.expand(subject)
    return ""
