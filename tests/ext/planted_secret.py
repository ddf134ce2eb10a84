"""Searches files and SQL tables for a value that a test has planted."""

SECRET = "reset-token-5f3a9c"


def files_with_secret(folder):
    """The names of the files below a folder that contain the secret."""
    files = [path for path in folder.rglob("*") if path.is_file()]
    assert files, f"{folder} is empty"
    return sorted(path.name for path in files if SECRET.encode() in path.read_bytes())


def tables_with_secret(names, execute):
    """The tables that have the secret in any cell. ``execute`` returns the rows of a query."""

    def has_secret(cell):
        return SECRET in repr(bytes(cell) if isinstance(cell, memoryview) else cell)

    return sorted(
        name
        for name in names
        if any(has_secret(cell) for row in execute(f"SELECT * FROM {name}") for cell in row)
    )
