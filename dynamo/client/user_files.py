"""Locates the files that the client keeps in the user's home directory."""

import os


def locate_user_file(xdg_variable: str, default_folder: str, name: str) -> str | None:
    """Return a file's path in an XDG base directory, or None if the user has no home directory."""
    folder = os.environ.get(xdg_variable, "")
    if not os.path.isabs(folder):
        folder = os.path.join(os.path.expanduser("~"), default_folder)
    return os.path.join(folder, "dynamo", name) if os.path.isabs(folder) else None
