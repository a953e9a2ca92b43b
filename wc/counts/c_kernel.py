"""Adapt the C extension (native/_kernel.c) to the kernel interface in kernel.py.

Importing this module raises ImportError if the extension has not been built. How much work is done
in C depends on the tokenizer:

- whitespace: C finds the words.
- letters: C finds runs of letters and non-ASCII characters, and Python splits each distinct
  non-ASCII run into words.
- tweets-csv: C parses the records and finds the words. Python parses the header, and any record
  that may be invalid.

With errors="replace", the text is decoded in Python first.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import partial

from wc.counts import _kernel, c_tally
from wc.counts.c_tally import new_table, pages
from wc.counts.composed import changed_words
from wc.counts.delta import DeltaError, pack
from wc.text.csv_header import COLUMN, Header
from wc.text.csv_records import Consumed, Extracted
from wc.text.tokenizers import tokenizer, words
from wc.text.tweets_csv import ColumnReader, Part
from wc.text.utf8_stream import BadEncoding, decode_stream, valid_stream
from wc.text.word_limit import LONGEST_WORD, WordTooLong, is_too_long

KERNEL = "c"
Tally = c_tally.Tally
valid_length = _kernel.valid_length

#: Caches at most one empty table, so that its memory (up to 16 MiB) can be reused.
_spare: list[_kernel.Table] = []

#: Non-ASCII runs are split into words once they use this many bytes, so that an oversized word is
#: detected soon after it is read.
WIDE_BYTES = LONGEST_WORD


def count(
    pieces: Iterable[bytes],
    tokenizer_name: str,
    errors: str = "strict",
    column: str = COLUMN,
    part: Part | None = None,
) -> bytes:
    """See wc.counts.kernel.Kernel."""
    kind = tokenizer(tokenizer_name)
    table = _empty_table()

    if kind.is_csv:
        reader = ColumnReader(column, part, partial(_count_column, table))
        _count_csv(table, reader, valid_stream(pieces, errors, valid_length))
    elif tokenizer_name in _IN_C:
        _count_in_c(table, pieces, tokenizer_name, errors)
    else:
        for some_words in words(pieces, tokenizer_name, errors):
            table.count(some_words)

    # The other tokenizers have found their non-ASCII words in Python, which normalizes them.
    needs_normalizing = tokenizer_name in ("whitespace", "tweets-csv")
    packed = _pack_composed(table, tokenizer_name) if needs_normalizing else table.pack()
    _recycle(table)
    return packed


def _empty_table() -> _kernel.Table:
    try:
        return _spare.pop()
    except IndexError:
        return new_table()


def _recycle(table: _kernel.Table) -> None:
    table.clear()
    if not _spare:
        _spare.append(table)


def _count_csv(table: _kernel.Table, reader: ColumnReader, pieces: Iterable[bytes]) -> None:
    """Count a CSV column. The reader only yields the values that the C code has left to it."""
    for values in reader.read(pieces):
        for value in values:
            table.count(value.decode().split(" "))


def _count_in_c(
    table: _kernel.Table, pieces: Iterable[bytes], tokenizer_name: str, errors: str
) -> None:
    if errors != "strict":  # the C code only accepts valid UTF-8
        pieces = (text.encode() for text in decode_stream(pieces, errors))

    try:
        _IN_C[tokenizer_name](table, pieces, tokenizer_name)
    except _kernel.BadText as error:
        raise _bad_encoding(*error.args) from None
    except _kernel.LongWord:
        raise WordTooLong from None


def release_memory() -> None:
    """See wc.counts.kernel.Kernel."""
    _spare.clear()
    _kernel.trim_heap()


def _pack_composed(table: _kernel.Table, name: str) -> bytes:
    """Normalize the words in `table` as tokenizer `name` does, and return the packed counts."""
    # While it packs, the C code also picks out the few words that may need normalizing.
    packed, candidates = table.pack_with_unusual()
    replacements = changed_words(candidates, name)
    if not replacements:
        return packed

    # Move the count of each affected word to the words that replace it.
    old_counts = {word: table.get(word) for word in replacements}
    table.subtract(pack(old_counts))
    for word, times in old_counts.items():
        table.count(replacements[word], times)
    return table.pack()


def _count_column(table: _kernel.Table, data: bytes, header: Header) -> Consumed:
    consumed = table.count_column(data, header.layout.dialect, header.column, len(header.names))
    return Consumed(*consumed)


def extract(data: bytes, field: Header | str) -> Extracted:
    """See wc.counts.kernel.Kernel."""
    if isinstance(field, str):
        text, missing, consumed = _kernel.extract_field(data, field.encode(errors="surrogatepass"))
    else:
        text, missing, consumed = _kernel.extract_column(
            data, field.layout.dialect, field.column, len(field.names)
        )
    return Extracted(text, missing, Consumed(*consumed))


def _count_spaced(table: _kernel.Table, pieces: Iterable[bytes], _: str) -> None:
    for piece in pieces:
        table.feed(piece)
    table.finish()


def _count_letters(table: _kernel.Table, pieces: Iterable[bytes], name: str) -> None:
    """Count runs of letters. C sets aside those that are not ASCII, for Python to split."""
    non_ascii = new_table()
    for piece in pieces:
        table.feed(piece, non_ascii)
        if non_ascii.memory > WIDE_BYTES:
            _count_non_ascii(table, non_ascii, name)
            non_ascii = new_table()
    table.finish(non_ascii)
    _count_non_ascii(table, non_ascii, name)


def _count_non_ascii(table: _kernel.Table, non_ascii: _kernel.Table, tokenizer_name: str) -> None:
    """Split the strings in `non_ascii` into words, and add the words to `table`.

    If a string occurred n times, each of its words is counted n times.
    """
    # No word can be longer than the whole table, so a small table needs no length checks.
    may_have_long_word = non_ascii.memory > LONGEST_WORD
    for rows in pages(non_ascii):
        # Strings with the same count are split in one go, which is much faster.
        strings_by_count = defaultdict(list)
        for string, times in rows:
            strings_by_count[times].append(string)

        for times, strings in strings_by_count.items():
            stream = tokenizer(tokenizer_name).start()
            new_words = stream.feed("\n".join(strings)) + stream.finish()
            if may_have_long_word and any(is_too_long(word) for word in new_words):
                raise WordTooLong
            table.count(new_words, times)


#: Counting functions for the tokenizers that are implemented in C.
_IN_C: dict[str, Callable[[_kernel.Table, Iterable[bytes], str], None]] = {
    "whitespace": _count_spaced,
    "letters": _count_letters,
}


def _bad_encoding(offset: int, ill_formed: bytes) -> BadEncoding:
    """Build a BadEncoding error for the invalid bytes at `offset`."""
    try:
        ill_formed.decode()
    except UnicodeDecodeError as error:
        return BadEncoding(offset, error.reason)
    raise AssertionError(f"The C kernel rejected valid UTF-8: {ill_formed!r}")


def divide(packed: bytes, parts: int) -> list[bytes]:
    """See wc.counts.kernel.Kernel."""
    try:
        return _kernel.divide(packed, parts)
    except _kernel.BadDelta as error:
        raise DeltaError(str(error)) from None
