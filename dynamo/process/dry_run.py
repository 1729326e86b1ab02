"""Runs the steps of a node's start that can refuse it, without changing anything."""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager

import attrs
from msgspec.structs import replace

from dynamo.common.paths import is_dir
from dynamo.config import Config
from dynamo.config.cluster_name import adopt_name
from dynamo.config.first_start import prepare_secrets
from dynamo.config.member_settings import member_config
from dynamo.config.secret_folder import DryRunSecretFolder
from dynamo.errors import DynamoError
from dynamo.features.audit.recorder import explain_unwritable_file
from dynamo.features.disks.folders import list_member_dirs
from dynamo.features.disks.rules.disk_list import find_fault
from dynamo.features.disks.start import StartupDisks, prepare_startup_disks
from dynamo.features.multicore.directories import find_used_indexes, is_handed_over
from dynamo.features.multicore.directory_marker import may_hold_only_replica
from dynamo.http.certificates import load_client_port_cert
from dynamo.kernel.peers.member_tls import member_certificate
from dynamo.kernel.storage.directory.opening import check_directory, check_directory_writable
from dynamo.kernel.storage.directory.store_location import StoreLocation
from dynamo.kernel.storage.disk.files import check_writable, suggest_remedy


@attrs.define(eq=False, repr=False)
class DryRun:
    """What a start would find. The store of a running node is not read, since it changes."""

    config: Config
    host_name: str
    is_running: bool

    refusals: list[str] = attrs.field(factory=list)
    """The reasons why the node would not start."""

    warnings: list[str] = attrs.field(factory=list)
    """The faults with which it would start."""

    notes: list[str] = attrs.field(factory=list)
    """What it would ignore, although nothing is at fault."""

    def run(self) -> None:
        with _collecting(self.refusals):
            check_directory_writable(self.config.node.data_dir)
        # The other steps would mostly repeat that reason.
        with _collecting([] if self.refusals else self.refusals):
            self._check_data()
        with _collecting(self.refusals):
            member_certificate(self.config, serial=lambda: 2, seconds=lambda: 0.0)
        tls = self.config.tls
        with _collecting(self.refusals):
            if tls.cert is not None and tls.key is not None:
                load_client_port_cert(tls.cert, tls.key)
        with _collecting(self.refusals):
            self._check_audit_file()

    def _check_data(self) -> None:
        folder = DryRunSecretFolder(self.config.node.data_dir)
        self.config = adopt_name(self.config, self.host_name, folder)
        disks = prepare_startup_disks(self.config, is_dry_run=True)
        self.warnings += disks.warnings
        self.notes += disks.notes
        self.config = prepare_secrets(self.config, os.urandom, folder=folder).config
        node = self.config.node
        self._check_member(member_config(self.config, 0))
        if disks.disk_list is not None:
            self._check_disks(disks)
            return
        for index in sorted({*range(1, node.processes), *find_used_indexes(node.data_dir)}):
            with _collecting(self.refusals if index < node.processes else self.warnings):
                self._check_member(member_config(self.config, index))

    def _check_disks(self, disks: StartupDisks) -> None:
        """A node starts without any disk but its data directory."""
        assert disks.disk_list is not None
        node = self.config.node
        for disk in disks.disk_list.active_disks:
            if not (disk.index and disk.size):
                continue  # It is the data directory, or new.
            faults = []
            if fault := find_fault(disk, node.name, disks.probes.get(disk.folder)):
                faults.append(f"It {fault}.")
            else:
                member = member_config(self.config, disk.index)
                own_node = replace(member.node, data_dir=node.data_dir / disk.folder)
                with _collecting(faults):
                    self._check_member(replace(member, node=own_node))
            subject = f"{node.name} would start without its disk {disk.folder or disk.index + 1}."
            self.warnings += (f"{subject} {fault}" for fault in faults)

    def _check_member(self, member: Config) -> None:
        check_directory_writable(member.node.data_dir)
        if not (self.is_running or is_handed_over(member.node.data_dir)):
            is_missed = may_hold_only_replica(member, self.config.node.data_dir)
            host_dirs = () if member.node.process else list_member_dirs(member.node.data_dir)
            check_directory(member, has_only_replicas=is_missed, list_host_dirs=lambda: host_dirs)
        elif self.is_running:
            StoreLocation(member.node).check_destination()

    def _check_audit_file(self) -> None:
        if (path := self.config.log.audit) is None:
            return
        try:
            if not (is_dir(path.parent) or path.parent == self.config.node.data_dir):
                raise OSError(errno.ENOENT, os.strerror(errno.ENOENT))
            if is_dir(path):
                raise OSError(errno.EISDIR, os.strerror(errno.EISDIR))
            check_writable(path)
        except OSError as error:
            raise explain_unwritable_file(str(path), error) from None


@contextmanager
def _collecting(reasons: list[str]) -> Iterator[None]:
    """Append the error of a step to `reasons`, as a sentence."""
    try:
        yield
    except DynamoError as error:
        reasons.append(f"{str(error).rstrip('.')}.")
    except OSError as error:
        remedy = suggest_remedy(error.errno).capitalize()
        reasons.append(f"{error.filename} cannot be used ({error.strerror}). {remedy}.")
