"""Text for systemd units, and advice about them."""


def suggest_unit_change(unit: str, folder: str) -> str:
    """Return a clause that tells the operator how to let a service write to a folder."""
    return (
        f"run `systemctl edit {unit}`, and add the lines `[Service]` and "
        f"`ReadWritePaths={quote_path(f'-{folder}')}`"
    )


def quote_path(path: str) -> str:
    """Quote a path for a setting of a unit."""
    path = path.replace("%", "%%")
    if path.isprintable() and not any(character in path for character in " '\"\\"):
        return path
    return '"' + path.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n") + '"'
