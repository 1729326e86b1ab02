"""When an attempt that has failed or given way is repeated. Times are on a monotonic clock."""

from enum import Enum, auto

import attrs

from dynamo.common.bounds import backoff
from dynamo.errors import Corrupt, DynamoError, NotReady, StorageFull
from dynamo.features.compaction.rules import Usage
from dynamo.text.quantities import DAY_S

RETRY_S = (30.0, 3600.0)
"""The first and the longest delay after a failure."""

RETURN_RETRY_S = (1.0, 30.0)
"""The same while the store is in the spare directory."""

GIVEN_WAY_RETRY_S = (3600.0, DAY_S)
"""The same after giving way to uploads, unless the disk has become short of space."""


class GaveWay(StorageFull):
    """An optional copy was abandoned."""

    def __init__(self) -> None:
        super().__init__("Uploads needed the space of its copy.")


class FellBehind(NotReady):
    """A copy was abandoned, because its last step would have blocked commits for too long."""

    def __init__(self) -> None:
        super().__init__("Writes arrived faster than its copy could follow them.")


class Cause(Enum):
    UPLOADS = auto()
    WRITES = auto()
    NO_SPACE = auto()
    CORRUPTION = auto()
    OTHER = auto()


@attrs.frozen
class Setback:
    """The last attempt, if it has not succeeded. It keeps no exception, because a traceback would
    keep a snapshot of the store open."""

    cause: Cause
    message: str
    at: float
    repeats: int
    """The number of attempts just before it that had the same cause."""

    spare_dir: str

    @property
    def lacked_space(self) -> bool:
        return self.cause in (Cause.UPLOADS, Cause.NO_SPACE)

    @property
    def gave_way(self) -> bool:
        return self.cause in (Cause.UPLOADS, Cause.WRITES)

    def is_retry_due(self, usage: Usage, now: float, *, is_away: bool) -> bool:
        if usage.spare_dir not in ("", self.spare_dir):
            return True
        if is_away:
            delays_s = RETURN_RETRY_S
        elif self.cause is Cause.UPLOADS and not usage.is_short:
            delays_s = GIVEN_WAY_RETRY_S
        else:
            delays_s = RETRY_S
        return now >= self.at + backoff(self.repeats, *delays_s)


def record_setback(
    previous: Setback | None, error: DynamoError, now: float, spare_dir: str
) -> Setback:
    cause = _classify(error)
    repeats = previous.repeats + 1 if previous is not None and previous.cause is cause else 0
    return Setback(cause, str(error), now, repeats, spare_dir)


def _classify(error: DynamoError) -> Cause:
    if isinstance(error, GaveWay):
        return Cause.UPLOADS
    if isinstance(error, FellBehind):
        return Cause.WRITES
    if isinstance(error, StorageFull):
        return Cause.NO_SPACE
    return Cause.CORRUPTION if isinstance(error, Corrupt) else Cause.OTHER
