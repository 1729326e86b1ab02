"""Keeps the file of `dynamo.config.store_memory` current."""

from functools import partial

from dynamo.config import Config
from dynamo.config.store_memory import StoreMemory, write_store_memory
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.log import make_logger
from dynamo.runtime.repeater import Repeater

RETRY_S = 600.0

log = make_logger()


class StoreMemoryWriter:
    """Writes the file once the node has a layout, so an interrupted first start leaves none."""

    def __init__(self, kernel: Kernel, config: Config) -> None:
        self._config = config
        self._view = kernel.cluster.view
        self._in_thread = kernel.env.in_thread
        self._writer = Repeater(kernel.env.reactor, self._write)
        self._has_failed = False

    def start(self) -> None:
        if self._config.memory_file is not None:
            self._view.watch_ring(self._writer.wake)
            self._writer.wake()

    def stop(self) -> None:
        self._writer.stop()

    async def _write(self) -> float | None:
        file, layout = self._config.memory_file, self._view.layout
        if file is None or not layout.version:
            return None
        memory = StoreMemory(str(self._config.node.data_dir), is_alone=len(layout.hosts) == 1)
        try:
            await self._in_thread(partial(write_store_memory, file, memory))
        except OSError as error:
            if not self._has_failed:
                log.info(
                    "{file} cannot be written ({why}), so this node would take a missing data "
                    "directory for a first start. `cluster.join_only: true` prevents that.",
                    file=str(file),
                    why=error.strerror,
                )
            self._has_failed = True
            return RETRY_S
        return None
