"""The HTTP client with which `dynamo backup` calls the cluster."""

from contextlib import closing

from dynamo import api
from dynamo.api.model import LastBackup
from dynamo.cli.record_client import JOIN_TIMEOUT_S, RecordClient
from dynamo.cli.support.known_losses import fetch_known_losses
from dynamo.features.backup.rules import protocol, routes
from dynamo.features.backup.rules.manifest import Catalog
from dynamo.features.record_transfer.rules.protocol import Outcome

THREADS = 4
"""Number of concurrent requests."""


ATTEMPTS = 4
"""Attempts per file before it counts as failed."""


class BackupClient(RecordClient):
    """The backup routes of a cluster. Threads may share it."""

    def waiting_for_join(self) -> closing[BackupClient]:
        """Open a client with the timeout `JOIN_TIMEOUT_S`."""
        return closing(BackupClient(self._session, JOIN_TIMEOUT_S))

    def read_catalog(self, known_digests: frozenset[int] | None = None) -> Catalog:
        """Fetch the cluster's buckets, access keys and permissions. See `CatalogWanted`."""
        catalog: Catalog = self.send(
            routes.read_catalog_changes(protocol.CatalogWanted(known_digests))
        )
        return catalog

    def fetch_known_losses(self) -> list[str]:
        return fetch_known_losses(self._client)

    def record_backup(self, backup: LastBackup) -> None:
        """Report a complete backup to the cluster. Raises `Failure`."""
        self._client.call(api.maintenance.record_backup(backup))

    def restore_entries(self, request: protocol.EntriesToRestore) -> list[Outcome]:
        return self.send(routes.restore_entries(request))
