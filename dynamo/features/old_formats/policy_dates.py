"""Release 0.13.0 has stored policies with dates that Python 3.11 accepted, but 3.15 does not.

They have a malformed fraction of a second, as in `00:00:00:000Z`, `00:00:00.Z` or `10:30.5Z`.
"""

import re

_MALFORMED_FRACTION = re.compile(
    r"(?<=[Tt ])(?:(\d\d:?\d\d:?\d\d)(?::\d+|[.,])|(\d\d(?::?\d\d)?)[.,]\d+)(?=[Z+-]|$)"
)


def strip_malformed_fraction(text: str) -> str:
    return _MALFORMED_FRACTION.sub(r"\1\2", text)
