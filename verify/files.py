"""Replaces a text file atomically, so that a full disk or an interruption leaves the old contents."""

import os


def replace(path, text):
    """Writes nothing if the file already has the text."""
    if path.exists() and path.read_text() == text:
        return

    temporary = path.with_suffix(".new")
    try:
        temporary.write_text(text)
        os.replace(temporary, path)
    finally:
        temporary.unlink(missing_ok=True)
