"""Error messages for invalid UTF-8, with the location and the likely encoding."""

from __future__ import annotations

from wc.inputs import storage
from wc.inputs.decompress import DECOMPRESSORS, Damaged, decompressed
from wc.inputs.encodings import MARK, compression
from wc.text.charset import likely_encoding

#: How many bytes to sample when guessing the encoding.
NEAR_BYTES = 4096
#: Maximum number of bytes to reread in order to find the line number.
SEARCHED_BYTES = 16 << 20
#: How much of the offending word to show, so that the user can check the guessed encoding.
WORD_BYTES = 30
NEWLINE = b"\n"


def not_utf8(offset: int, content: bytes, begin: int = 0) -> str:
    """Describe where a file contains invalid UTF-8 and how to fix it.

    ``content`` is an excerpt that starts at byte ``begin`` and includes the invalid byte at
    ``offset``. If ``begin`` is 0, the message also gives the line number.
    """
    at = offset - begin
    before = content[:at]
    place = f"byte {offset}" + ("" if begin else f", line {before.count(NEWLINE) + 1}")
    text = content.decode(errors="replace")
    not_ascii = len(text) - len(text.encode("ascii", "ignore"))
    if not_ascii >= 2 * text.count("\ufffd") or content.startswith(MARK):
        return (
            f"is not valid UTF-8 at {place}, but the surrounding text is valid. Fix the file, or "
            "use --encoding-errors replace."
        )
    line = before.rfind(NEWLINE) + 1
    if encoding := likely_encoding(content[line:][:NEAR_BYTES]):
        begun = before[line:].split()[-1] if before[line:][-1:].strip() else b""
        rest = content[at:][:WORD_BYTES].split()[:1]
        reads = b"".join([begun, *rest])[:WORD_BYTES].decode(encoding, "ignore")
        return (
            f"is not valid UTF-8 at {place}. The encoding is probably {encoding}. If so, "
            f"the word at that position is {reads!r}. {suggestion(encoding)}"
        )
    return (
        f"is not valid UTF-8 at {place}. Check that it is a text file and find out its encoding. "
        f"{suggestion('NAME')}"
    )


def explain(path: str, offset: int) -> str:
    """Describe the invalid UTF-8 at byte ``offset``, rereading the file for context."""
    try:
        with storage.open_file(path) as file:
            kind = compression(file.read(NEAR_BYTES))
            file.seek(0)
            packed = kind in DECOMPRESSORS
            content = decompressed(file, kind) if packed else storage.buffered(file)
            begin = 0
            if offset > SEARCHED_BYTES:
                begin = content.seek(offset - NEAR_BYTES)
            return not_utf8(offset, content.read(offset - begin + NEAR_BYTES), begin)
    except (OSError, Damaged):  # for example, compressed files are not seekable
        return f"is not valid UTF-8 at byte {offset}."


def suggestion(encoding: str) -> str:
    """Tell the user how to read a file that is in ``encoding``."""
    return f"To read it, start the job with --encoding {encoding}."
