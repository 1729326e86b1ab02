"""A reader of a bucket's feed in a cluster in one process."""

from dynamo.features.feed.rules.changes import EVERYTHING


class Reader:
    """Reads the feed of the bucket "b", and keeps of each file what has the highest order."""

    def __init__(self, cluster, *, everything=False, at="n1", **scope):
        self.cluster, self.at, self.scope = cluster, at, scope
        self.known = {}
        self.position = EVERYTHING if everything else None
        if not everything:
            assert self.page() == []

    def asking(self, at="", **more):
        feed = self.cluster.nodes[at or self.at].changes
        return feed.read("b", self.position, **self.scope, **more)

    def page(self, at="", *, goes_on=True, **more):
        """Read a page. Without `goes_on`, the reader dies before it has saved its position."""
        self.last = self.cluster.run(self.asking(at, **more))
        for change in self.last.changes:
            if change.key not in self.known or self.known[change.key].order < change.order:
                self.known[change.key] = change
        if goes_on:
            self.position = self.last.next
        return list(self.last.changes)

    def news(self, at="", **more):
        """Read to the end, and return key and event of each change."""
        changes = []
        for _ in range(1000):
            changes += self.page(at, **more)
            if not self.last.has_more:
                return [(change.key, change.event) for change in changes]
        raise AssertionError("the feed does not come to an end")

    @property
    def files(self):
        """The ETag of each file that exists, as far as the reader knows."""
        return {k: c.version.etag for k, c in self.known.items() if c.event == "stored"}
