"""Gives a new database file the owner, group and mode of the file that it replaces."""

import os
import stat
from contextlib import suppress
from pathlib import Path
from shlex import quote

from dynamo.log import make_logger

log = make_logger()


def copy_permissions(old_stat: os.stat_result, file: Path, *, with_folder: bool = True) -> None:
    """Apply the old file's permissions as far as this user may, and its owner to the folder."""
    for path in (file.parent, file) if with_folder else (file,):
        for owner in ((-1, old_stat.st_gid), (old_stat.st_uid, -1)):
            with suppress(OSError):
                os.chown(path, *owner, follow_symlinks=False)
    mode = stat.S_IMODE(old_stat.st_mode)
    has_group = file.stat().st_gid == old_stat.st_gid
    file.chmod(mode if has_group else mode & ~stat.S_IRWXG)


def warn_of_lost_group(old_stat: os.stat_result, file: Path) -> None:
    """Tell the operator if the new file lacks the group of the old one."""
    if file.stat().st_gid != old_stat.st_gid:
        log.warn(
            "The new database file lacks the group {group} of the old one, to which the "
            "node's user does not belong. To restore it, and to keep it in future, run as "
            "root: chgrp {group} {file} {folder} && chmod {mode:o} {file} && chmod g+s "
            "{folder}",
            group=old_stat.st_gid,
            mode=stat.S_IMODE(old_stat.st_mode),
            file=quote(str(file)),
            folder=quote(str(file.parent)),
        )
