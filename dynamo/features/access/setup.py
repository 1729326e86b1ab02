"""Sets up a cluster's first access key and admin token.

After joining, each node that requires access keys ensures that:

- The first key exists, unless `bootstrap` configures one. Its creator stores it in `secrets/`.
- The token in `secrets/admin` is the cluster's admin token, unless it was retired. The first node
  writes that file (`dynamo.config.first_start`), and an operator may rewrite it at any time. If the
  cluster has no token, the first node that needs one generates it.
- The sealing keys are encrypted under the current cluster secret.

Secrets are logged only if the log is private. Otherwise their file paths are logged.
"""

from functools import partial
from shlex import quote
from typing import Any

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.common.paths import exists
from dynamo.config.first_start import Preparation
from dynamo.config.schema import ConfigError
from dynamo.config.secret_folder import SecretFolder
from dynamo.config.suggested_commands import (
    format_credential,
    format_invite_command,
    format_login_command,
    list_manual_steps,
)
from dynamo.errors import DynamoError
from dynamo.features.access.keys import AccessKeyManager, FormerToken, NewKey, token_digest
from dynamo.features.access.messages import TokenDelivery, TokenReply
from dynamo.features.access.token_delivery import deliver_token
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.model.formats.entries import ADMIN
from dynamo.log import is_private, make_logger
from dynamo.runtime.repeater import Repeater
from dynamo.runtime.worker_threads import Executor, run_inline

RETRY_S = 0.5
"""Retry interval until setup is complete."""

RECHECK_S = 60.0
"""Recheck interval after setup, in case the cluster secret has changed."""

SPARE_AFTER_S = 2.0
"""How long a joined node waits for an existing admin token before generating one."""

FILE_POLL_S = 1.0
"""Polling interval for `secrets/admin`."""

FIRST_KEY = "first_key"

log = make_logger()


@attrs.define(eq=False, repr=False)
class AccessBootstrapTask:
    """Background task that maintains the first access key and the admin token."""

    preparation: Preparation
    keys: AccessKeyManager
    view: Membership
    clock: IReactorTime
    requires_keys: bool

    in_thread: Executor = run_inline

    _offers_token: bool = False
    """True while `secrets/admin` holds a generated token that the cluster has not confirmed."""

    _installed_token: bool = False
    """True if the cluster got its admin token from this process."""

    _deleted_file: bool = False
    """True if this process deleted an outdated token file, and may still receive the new token."""

    _logged_key_id: str = ""
    """ID of the first key as logged by this node, or ""."""

    _token: str = attrs.field(init=False, repr=False)
    """The token from `secrets/admin`, or "" once it is known to be retired."""

    _seen_token: object = attrs.field(init=False, repr=False)
    """The content of `secrets/admin` when this process last read or wrote it."""

    _joined_at: float | None = None
    _poller: Repeater = attrs.field(init=False)
    _token_poller: Repeater = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._token = self._seen_token = self.preparation.shared_admin_token
        self._poller = Repeater(self.clock, self._poll)
        self._token_poller = Repeater(self.clock, self._poll_token_file)

    def start(self) -> None:
        if self.requires_keys or self.preparation.config.cluster.secrets:
            self._poller.wake(RETRY_S)
        if self.requires_keys and self.preparation.folder is not None:
            self._token_poller.wake(FILE_POLL_S)

    def stop(self) -> None:
        self._poller.stop()
        self._token_poller.stop()

    async def _poll(self) -> float:
        try:
            return RECHECK_S if self.view.joined and await self._set_up() else RETRY_S
        except DynamoError as error:
            # Too few members may be up. Clients with keys are served anyway.
            log.debug("Access keys are not set up yet: {why}", why=error)
            return RETRY_S

    async def _poll_token_file(self) -> float:
        """Poll `secrets/admin` for a token written by an operator."""
        assert self.preparation.folder is not None
        previous_token = self._seen_token
        try:
            token = await self.in_thread(partial(self.preparation.folder.read, "admin"))
        except ConfigError as error:
            if self._seen_token != error.problem:
                log.warn("The admin token is unchanged: {why}", why=error.problem)
            self._seen_token = error.problem
            return FILE_POLL_S
        # If this process has written the file meanwhile, the token may be outdated.
        if (
            isinstance(token, str)
            and token != previous_token
            and previous_token == self._seen_token
        ):
            self._token = self._seen_token = token
            self._poller.wake()
        return FILE_POLL_S

    async def _install_file_token(self) -> None:
        """Install the token from `secrets/admin`, or delete the file if the token is retired."""
        token = self._token
        folder = self.preparation.folder
        is_replacement = self.keys.has_admin_token
        try:
            if token == self.preparation.spare_admin_token:
                # An empty node has generated it, so the token of an existing cluster stays.
                await self.keys.make_admin_token(token)
                if not self.keys.is_admin_token(token):
                    raise FormerToken
            else:
                await self.keys.set_admin_token(token)
        except FormerToken:
            if self._token == token:
                self._token = ""
            if folder is not None and folder.read("admin") == token:
                folder.delete("admin")
                log.info("The admin token in secrets/admin was replaced, so this file is deleted.")
                self._deleted_file = True
        else:
            if is_replacement:
                await deliver_token(self.view, self.clock, token)

    def handlers(self) -> dict[Any, Any]:
        return {TokenDelivery: lambda op: self._update_token_file(op.token)}

    async def _update_token_file(self, token: str) -> TokenReply:
        """Store the cluster's current token in `secrets/admin`, if this node keeps that file."""
        folder = self.preparation.folder
        if folder is not None and (self._deleted_file or exists(folder.path / "admin")):
            admin_entry = await self.keys.buckets.read_latest(ADMIN)
            if admin_entry.properties.entry == token_digest(token):
                folder.write("admin", f"{token}\n")
                self._token = self._seen_token = token
                self._deleted_file = False
        return TokenReply()

    async def _set_up(self) -> bool:
        """Run the outstanding setup steps. Return False if another run is needed soon."""
        keys = self.keys
        await keys.sealing.rewrap()
        if not self.requires_keys:
            return True
        if self._joined_at is None:
            self._joined_at = self.clock.seconds()
        needs_token = bool(self.preparation.spare_admin_token) and not keys.has_admin_token
        is_early = self.clock.seconds() < self._joined_at + SPARE_AFTER_S
        if self._token and not keys.is_admin_token(self._token):
            await self._install_file_token()
        elif self._offers_token or (needs_token and not is_early):
            await self._install_generated_token()
        if self._installed_token and not keys.is_admin_token(self.preparation.spare_admin_token):
            self._delete_superseded_token()
        if keys.needs_first_key and not self.preparation.config.bootstrap.key_id:
            first_key = await keys.make_first_key()
            if first_key is not None:
                announce_first_key(self.preparation, first_key)
                self._logged_key_id = first_key.id
            return False
        if self._logged_key_id not in ("", keys.table.first_key):
            log.warn(
                "The first access key of the cluster is {first}, which another node created "
                "concurrently and stored in its secrets/first_key. {shown} is also valid, but "
                "does not own the buckets that were created without a key.",
                first=keys.table.first_key,
                shown=self._logged_key_id,
            )
            self._logged_key_id = ""
        return not needs_token

    async def _install_generated_token(self) -> None:
        """Install a generated admin token, unless another node installs one first."""
        token = self.preparation.spare_admin_token
        folder = SecretFolder(self.preparation.config.node.data_dir)
        folder.write("admin", f"{token}\n")
        self._seen_token = token
        self._offers_token = True  # If this attempt fails, the next must finish it.
        await self.keys.make_admin_token(token)
        self._offers_token = False
        if self.keys.is_admin_token(token):
            self._installed_token = True
            log_admin_token(self.preparation, token)
        else:
            # The next start of this node would replace the cluster's token by this one.
            folder.delete("admin")

    def _delete_superseded_token(self) -> None:
        """Delete this node's generated admin token after another one has superseded it."""
        self._installed_token = False
        if self._seen_token == self.preparation.spare_admin_token:
            SecretFolder(self.preparation.config.node.data_dir).delete("admin")
            log.warn(
                "The admin token that this node logged is no longer valid, because another node "
                "or an operator has set a different one. Look for it in secrets/admin or the "
                "configuration of the other nodes."
            )


def log_new_cluster(preparation: Preparation) -> None:
    """Log the creation of a cluster, with the command for adding nodes and the admin token."""
    config = preparation.config
    log.info(
        "This node starts empty and on its own, because {where} has no data and cluster.seeds "
        "names no other node. If it replaces a member of a running cluster and was given that "
        "cluster's secret, it rejoins when the others contact it, and recovers its files from "
        "them. Otherwise this is a new cluster. If you expect your files here, stop the node and "
        "correct node.data_dir.",
        where=str(config.node.data_dir),
    )
    if not config.listen.cluster.is_loopback:
        if is_private():
            instruction = "run this command there"
            command = format_invite_command(config)
        else:
            instruction = "run the output of this command there"
            command = "dynamo invite"
            command += f" --conf {quote(str(config.file))}" if config.file else ""
        log.info(
            "To add a node, install dynamo on another machine and {text}:",
            text=instruction,
            commands=[command],
        )
        for step in list_manual_steps(config) if is_private() else ():
            log.info("{step}", step=step)
    if preparation.shared_admin_token:
        log_admin_token(preparation, preparation.shared_admin_token)


def log_admin_token(preparation: Preparation, token: str) -> None:
    """Log where the admin token is, with a command that uses it."""
    file = SecretFolder(preparation.config.node.data_dir).path / "admin"
    shell_word = format_credential(token, None if is_private() else file)
    log.info(
        "The admin token of the cluster is in {file}. It is needed to manage nodes and keys. To "
        "log in with it:",
        file=str(file),
        commands=[format_login_command(preparation, "DYNAMO_ADMIN_TOKEN", shell_word)],
    )


def announce_first_key(preparation: Preparation, first_key: NewKey) -> None:
    """Store the first key of the cluster, and log commands that use it."""
    secret = f"{first_key.id}.{first_key.secret}"
    introduction = (
        "This is the first access key of the cluster, {key_id}. It can create buckets, and owns "
        "every bucket that the admin token creates, so do not give it to an application."
    )
    folder = preparation.folder
    if folder is None:
        log.info(introduction, key_id=first_key.id)
        return
    try:
        folder.write(FIRST_KEY, f"{secret}\n")
    except ConfigError as error:
        log.warn(
            "The first access key could not be stored: {why}. Create another one with the admin "
            "token and `dynamo key make`.",
            why=error.problem,
        )
        return
    shell_word = format_credential(secret, None if is_private() else folder.path / FIRST_KEY)
    log.info(
        introduction + " It is in {file}. These commands log in with the key, and create a bucket:",
        key_id=first_key.id,
        file=str(folder.path / FIRST_KEY),
        commands=[
            format_login_command(preparation, "DYNAMO_KEY", shell_word),
            "dynamo bucket make --s3 first",
        ],
    )
