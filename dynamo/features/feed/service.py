"""Constructs a node's change feed components."""

from dynamo.features.feed.long_polling import LongPollRegistry
from dynamo.features.feed.reader import FeedReader
from dynamo.features.feed.responder import FeedResponder
from dynamo.features.feed.retention import LogTrimmer
from dynamo.kernel.assembly.kernel import Kernel


class FeedComponents:
    """The change feed's components. `keep_seconds` is its retention."""

    def __init__(self, kernel: Kernel, keep_seconds: float) -> None:
        storage = kernel.storage
        cluster = kernel.cluster
        keep_ms = round(keep_seconds * 1000)
        clock = cluster.agreed_clock
        dependencies = kernel.replica.read_dependencies
        self.reader = FeedReader(kernel.coordinator, keep_ms, LongPollRegistry(kernel.env.reactor))
        self.responder = FeedResponder(
            cluster.view, storage.records, dependencies, storage.hybrid, clock
        )
        self.trimmer = LogTrimmer(storage.records, keep_ms, clock)
