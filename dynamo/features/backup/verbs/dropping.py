"""Deletes the old states of a backup, and the pieces that no other state needs."""

from __future__ import annotations

import sqlite3
from contextlib import closing

from dynamo.features.backup.rules.states import BackupState, states_to_drop
from dynamo.features.backup.verbs import pages
from dynamo.features.backup.verbs.folder import BackupFolder, PieceDamaged
from dynamo.features.backup.verbs.progress import say
from dynamo.text.phrases import spoken_count, spoken_size


def drop_old_states(folder: BackupFolder, keep_ms: int, now_ms: int) -> None:
    """Drop the states that are due. Delete nothing unless it is certain what the others need."""
    times = folder.list_states()
    due = states_to_drop(times, keep_ms, now_ms)
    if not due and not folder.has_dropped():
        return
    with folder.without_readers() as is_alone, closing(pages.NameSet()) as needed:
        if not is_alone:
            say("Old states stay until the next backup, because a check or a restore is running.")
            return
        try:
            with closing(pages.NameSet()) as walked:
                for time_ms in times[len(due) :]:
                    _mark(folder, folder.read_state(time_ms), needed, walked)
                if (unfinished := folder.read_unfinished()) is not None:
                    _mark(folder, unfinished, needed, walked)
        except PieceDamaged as error:
            say(f"Old states stay, because {error} is damaged. Run `dynamo backup check`.")
            return
        except sqlite3.Error as error:
            say(f"Old states stay, because a temporary file cannot be written: {error}.")
            return
        freed = 0
        with folder.dropping(due):
            for name, size in folder.list_pieces():
                if name not in needed:
                    folder.delete_piece(name)
                    freed += size
    say(f"Dropped {spoken_count(len(due), 'old state')}, which has freed {spoken_size(freed)}.")


def _mark(
    folder: BackupFolder, state: BackupState, needed: pages.NameSet, walked: pages.NameSet
) -> None:
    """Add the pieces of a state to `needed`. `walked` has the lists whose pieces are in it."""

    def is_new(name: str) -> bool:
        needed.add(name)
        is_walked = name in walked
        walked.add(name)
        return not is_walked

    for bucket in state.buckets:
        for index in bucket.indexes:
            for page in pages.read_index(folder, index) if is_new(folder.file_of(index)) else ():
                if is_new(folder.file_of(page.piece)):
                    for piece in pages.read_needs(folder, page):
                        needed.add(folder.file_of(piece))
