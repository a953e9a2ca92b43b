"""Count the words in a split, on a worker or on any other engine.

Engines send this code to machines on which faultline is not installed, so it must not import Redis.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol

from faultline_common.files.redaction import printable
from wc.counts import kernel
from wc.inputs.encodings import WrongEncoding, explain_invalid_utf8
from wc.inputs.field_reader import FieldReader
from wc.inputs.split_reader import BadInput, InputChanged, SharedSplitReader, SplitReader
from wc.jobs.input_findings import RecordNotes
from wc.jobs.job_options import Reading
from wc.jobs.manifests.splits import SharedSplit, Split
from wc.text.csv_header import BadRecord
from wc.text.tweets_csv import Part
from wc.text.utf8_stream import BadEncoding
from wc.text.word_limit import LONGEST_WORD, WordTooLong

#: Errors that retrying cannot fix, such as bad, changed or missing input.
FINAL = (
    BadEncoding,
    BadRecord,
    WordTooLong,
    InputChanged,
    BadInput,
    WrongEncoding,
    FileNotFoundError,
    PermissionError,
    IsADirectoryError,
)


class Pieces(Protocol):
    """A split as a stream of byte chunks. ``path`` is the file currently being read."""

    path: str

    def __iter__(self) -> Iterator[bytes]: ...

    def place(self, offset: int, /) -> tuple[str, int]:
        """Convert an offset in the split's data to a file path and an offset in that file."""

    def close(self) -> None: ...


def count(split: Split, reading: Reading) -> tuple[bytes, RecordNotes]:
    """Count a split for an engine. Return its encoded counts and the notes about its records.

    Raises BadInput, with a complete message for the user, if retrying cannot help. Any other error
    is propagated.
    """
    pieces = open_pieces(split, reading)
    try:
        part = csv_part(pieces)
        delta = kernel.count(pieces, reading.tokenizer, reading.errors, reading.column, part)
        return delta, notes_of(pieces)
    except FINAL as error:
        if isinstance(error, InputChanged):
            error.remedy = "Run the command again."  # An engine's job cannot be updated.
        _, message = describe(error, pieces)
        raise BadInput(message) from error
    finally:
        pieces.close()


def open_pieces(split: Split, reading: Reading) -> Pieces:
    """Create the appropriate reader for a split."""
    if isinstance(split, SharedSplit) and not reading.by_field:
        return SharedSplitReader(split, reading.encoding, reading.errors)
    if reading.has_records or isinstance(split, SharedSplit):
        return FieldReader(split, reading)
    return SplitReader(split, reading)


def csv_part(pieces: Pieces) -> Part | None:
    """Prepare a split for the tweets-csv tokenizer. Returns None for any other tokenizer."""
    return pieces.part() if isinstance(pieces, FieldReader) else None


def notes_of(pieces: Pieces) -> RecordNotes:
    """Return what was noticed about the records of a split that has been counted."""
    return pieces.notes() if isinstance(pieces, FieldReader) else RecordNotes()


def describe(error: Exception, pieces: Pieces) -> tuple[str, str]:
    """Return the path of the file that caused an error, and a message for the user."""
    if isinstance(error, BadEncoding):
        path, offset = pieces.place(error.offset)
        return path, f"{printable(path)} {explain_invalid_utf8(path, offset)}"
    return pieces.path, _explain(error, pieces)


def _explain(error: Exception, pieces: Pieces) -> str:
    """Describe an error in the file that is being read. The message always names that file."""
    name = printable(pieces.path)
    if isinstance(pieces, SplitReader) and isinstance(error, WordTooLong):
        return (
            f"{name} contains a word longer than {LONGEST_WORD >> 20} MiB at byte "
            f"{_offset_in_long_word(pieces)}. Check that it is a text file."
        )

    if isinstance(pieces, FieldReader):
        if isinstance(error, WordTooLong):
            return f"{name}: {error} Check that the field holds text."
        if isinstance(error, BadRecord):
            return f"{name}: {pieces.explain(error)}"

    if name in str(error):
        return str(error)
    return f"{name}: {type(error).__name__}: {error}"


def _offset_in_long_word(reader: SplitReader) -> int:
    """Return a file offset inside the overlong word that has just been read."""
    # Replacing invalid bytes can triple a word's length, so the word takes up at least
    # LONGEST_WORD / 4 bytes in the file.
    _, offset = reader.place(reader.read - LONGEST_WORD // 4)
    return offset
