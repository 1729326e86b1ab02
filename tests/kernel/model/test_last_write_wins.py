"""Buckets that keep only the latest version: it survives whatever order messages take."""

from random import Random

from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.kernel.model.record import EMPTY, Record, make_draft
from tests.support.examples import examples

NODES = ("a", "b", "c")


class History:
    """Writes by owners and by other nodes, which publish what an owner has reserved."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.held = dict.fromkeys(NODES, EMPTY)
        self.sent: list[Record] = []
        """The records that were sent to all owners."""
        for number in range(self.rng.randint(2, 6)):
            self._write(number)
            for _ in range(self.rng.randint(0, 2)):
                self._deliver(self.rng.choice(NODES), self.rng.choice(self.sent))

    def _write(self, number: int) -> None:
        rng, at, name = self.rng, self.rng.choice(NODES), b"w%d" % number
        held, context = self.held[at], None
        if rng.random() < 0.3:
            context = dict(self.held[rng.choice(NODES)].context)  # The client has read it there.
        draft = make_draft(write=name, size=1, etag=name.decode(), body=name)
        newest = max([version.stamp for version in held.versions], default=0)
        stamp = max(10 * number + rng.choice((0, 0, 15)), newest + 1)
        if rng.random() < 0.5:
            rest = held.without(held.context if context is None else context, latest=True)
            made = rest.put(
                draft, actor=f"{at}~{number}", stamp=stamp, context=context, latest=True
            )
        else:
            made = held.put(draft, actor=at, stamp=stamp, context=context, latest=True)
            self.held[at] = made
        self.sent.append(made)

    def _deliver(self, at: str, record: Record) -> None:
        self.held[at] = self.held[at].merge(record, latest=True)

    def deliver_all(self) -> None:
        for at in NODES:
            for record in self.rng.sample(self.sent, len(self.sent)):
                self._deliver(at, record)


@settings(max_examples=examples(1000))
@given(st.integers(0, 1 << 32))
def test_the_newest_version_is_on_all_owners_in_the_end(seed: int) -> None:
    history = History(seed)
    versions = [version for record in history.sent for version in record.versions]
    newest = max(versions, key=lambda version: version.order)
    history.deliver_all()
    for record in history.held.values():
        assert [version.body for version in record.versions] == [newest.body]
