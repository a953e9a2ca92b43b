"""A simple serial word count, used by `verify` as the reference implementation.

It is written to be obviously correct and independent of the workers. The package's docstring lists
the little code that it shares with them. Where possible, it also uses a different algorithm. It
splits all files at whitespace and counts the pieces, and then applies the tokenizer's rules to each
distinct word.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from io import BufferedReader
from itertools import filterfalse
from unicodedata import category, is_normalized, normalize

from faultline_common.files.redaction import printable
from wc.text.unicode_14 import later_character
from wc.verify import serial_csv
from wc.verify.count_table import Columns
from wc.verify.file_text import CHUNK, Part, codec_of, compression, text_of
from wc.verify.word_table import count_words

Progress = Callable[[int], None]
"""Called periodically with the total number of bytes read from disk so far."""

REPORT_CHARACTERS = 1_000_000  # approximate interval between progress reports

_BYTE_ORDER_MARK = "\ufeff"
_JOINERS = "\u200c\u200d"
_CAPITAL_SIGMA = "\u03a3"
_FINAL_SIGMA = "\u03c2"


def _open_local(path: str) -> BufferedReader:
    return open(path, "rb")


def count_parts(
    parts: Iterable[Part],
    tokenizer: str,
    errors: str,
    progress: Progress = lambda _: None,
    open_file: Callable[[str], AbstractContextManager[BufferedReader]] = _open_local,
) -> Iterator[Columns]:
    """Count several files or parts of files. A word's count may be spread over several items.

    Compression is detected automatically. `errors` is "strict" or "replace". Raises OSError if a
    file cannot be read, or ValueError (including UnicodeDecodeError) for invalid content or an
    unknown tokenizer.
    """
    if tokenizer not in _RULES:
        raise ValueError(f"Unknown tokenizer {tokenizer!r}. Choose from {', '.join(_RULES)}.")
    is_tweets = tokenizer == "tweets-csv"
    reader = _Reader(errors, progress)

    def texts() -> Iterator[str]:
        for part in parts:
            with open_file(part.path) as disk:
                try:
                    yield from _texts(reader.blocks(disk, part), part, is_tweets)
                except ValueError as error:
                    error.add_note(f"The error occurred while counting {printable(part.path)}.")
                    raise

    # Tweets are split at single spaces, and everything else at any whitespace.
    raw_counts = count_words(texts(), separator=" " if is_tweets else None)
    progress(reader.finished_bytes)
    return (_apply_rules(tokenizer, words, counts) for words, counts in raw_counts)


class _Reader:
    """Reads the text of one part after another, and reports how many bytes that has taken."""

    def __init__(self, errors: str, progress: Progress) -> None:
        self.finished_bytes = 0
        self._errors = errors
        self._progress = progress
        self._unreported_characters = 0

    def blocks(self, disk: BufferedReader, part: Part) -> Iterator[str]:
        """Yield the text of a part, CHUNK characters at a time."""
        text = text_of(disk, part, self._errors)
        while block := text.read(CHUNK):
            self._unreported_characters += len(block)
            if self._unreported_characters >= REPORT_CHARACTERS:
                self._progress(self.finished_bytes + disk.tell() - part.start)
                self._unreported_characters = 0
            yield block
        self.finished_bytes += disk.tell() - part.start


def _apply_rules(tokenizer: str, words: list[str], counts: list[int]) -> Columns:
    """Convert the counts of some space-separated words to those of the tokenizer's words."""
    # These tokenizers change very few words, so first check whether there is anything to do.
    if tokenizer in ("whitespace", "tweets-csv"):
        non_ascii_text = " ".join(filterfalse(str.isascii, words))
        if not _needs_normalizing(non_ascii_text):
            return words, counts

    adjusted = _RULES[tokenizer](Counter(dict(zip(words, counts, strict=True))))
    return list(adjusted), list(adjusted.values())


def _needs_normalizing(text: str) -> bool:
    return _BYTE_ORDER_MARK in text or not is_normalized("NFC", text)


def cut(whole: Part, tokenizer: str, size: int) -> Iterator[Part]:
    """Divide a file into parts of roughly `size` bytes.

    Each part is extended to the next ASCII whitespace, so words and characters are never split.
    See `serial_csv.cut` for files of records. Compressed files and files that are not in UTF-8 stay
    whole.
    """
    with open(whole.path, "rb") as disk:
        if compression(disk) or codec_of(disk.peek(), whole.encoding) != "utf-8":
            yield whole
        elif whole.by_field or tokenizer == "tweets-csv":
            yield from serial_csv.cut(disk, whole, size)
        else:
            yield from _cut_text(disk, whole, size)


def _cut_text(disk: BufferedReader, whole: Part, size: int) -> Iterator[Part]:
    part = whole
    while (end := _after_next_space(disk, part.start + size)) is not None:
        yield part._replace(end=end)
        part = Part(whole.path, start=end)
    yield part


def _after_next_space(disk: BufferedReader, offset: int) -> int | None:
    """Return the offset just after the first ASCII whitespace from ``offset`` on, if any."""
    disk.seek(offset)
    while data := disk.read(CHUNK):
        if space := re.search(rb"\s", data):
            return offset + space.end()
        offset += len(data)
    return None


def _texts(blocks: Iterator[str], part: Part, is_tweets: bool) -> Iterator[str]:
    """Return the text to count in a part, as pieces that do not divide any word."""
    if part.by_field:
        return map(" ".join, serial_csv.values(blocks, part))
    if is_tweets:
        return map(serial_csv.tweets, serial_csv.values(blocks, part))
    return _whole_words(blocks)


def _whole_words(blocks: Iterator[str]) -> Iterator[str]:
    """Yield the same text as ``blocks``, but only ever break it after whitespace.

    For example, the blocks "a b" and "c d" become "a ", "bc " and "d".
    """
    carried_over = ""  # a word that may continue in the next block
    for block in blocks:
        unfinished_word = _word_at_end(block)
        if unfinished_word == block:
            carried_over += block
        else:
            yield carried_over + block.removesuffix(unfinished_word)
            carried_over = unfinished_word
    yield carried_over


def _word_at_end(text: str) -> str:
    if text[-1].isspace():
        return ""
    return text.rsplit(maxsplit=1)[-1]


def _whitespace(counts: Counter[str]) -> Counter[str]:
    """Split words at byte order marks and normalize them, changing ``counts`` in place."""
    non_ascii_words = filterfalse(str.isascii, counts)
    affected_words = [word for word in non_ascii_words if _needs_normalizing(word)]

    replacements: Counter[str] = Counter()
    for affected_word in affected_words:
        number = counts.pop(affected_word)
        for word in affected_word.replace(_BYTE_ORDER_MARK, " ").split():
            replacements[word] += number

    counts.update(composed(replacements))
    return counts


def _letters(spaced_counts: Counter[str]) -> Counter[str]:
    """Count the runs of letters, given the counts of the whitespace-separated words."""
    # A run of letters never contains whitespace, so it always lies within one of these words.
    counts: Counter[str] = Counter()
    for spaced_word, number in spaced_counts.items():
        if spaced_word.isascii():
            words = re.findall("[a-z]+", spaced_word.lower())
        else:
            words = _marked_letters(spaced_word)

        for word in words:
            counts[word] += number
    return composed(counts)


def _marked_letters(text: str) -> list[str]:
    """Return the lowercased runs of letters in a text, including their marks and inner joiners."""
    text = later_character().sub(" ", text)  # characters newer than Unicode 14 separate words

    # Write one code for each character: L for a letter, M for a mark, J for a joiner and so on.
    kinds = "".join("J" if character in _JOINERS else category(character)[0] for character in text)

    # Find the words in the codes. A word starts with a letter, and does not end with a joiner.
    runs = re.finditer("L[LMJ]*(?<!J)", kinds)
    return [_lower(text[run.start() : run.end()]) for run in runs]


def _lower(word: str) -> str:
    """Lowercase a word. A sigma only gets its final form at the very end."""
    if word.isascii():
        return word.lower()

    lowercase = "".join(character.lower() for character in word)
    if len(word) > 1 and word.endswith(_CAPITAL_SIGMA):
        return lowercase[:-1] + _FINAL_SIGMA
    return lowercase


def composed(counts: Counter[str]) -> Counter[str]:
    """Normalize words to NFC in place, merging the counts of words that become identical."""
    non_ascii_words = filterfalse(str.isascii, counts)
    affected_words = [word for word in non_ascii_words if not is_normalized("NFC", word)]
    for word in affected_words:
        number = counts.pop(word)
        counts[_composed_word(word)] += number
    return counts


def _composed_word(word: str) -> str:
    # Characters that are not in Unicode 14.0 land at the odd indexes, and are left as they are.
    parts = later_character().split(word)
    parts[::2] = [normalize("NFC", part) for part in parts[::2]]
    return "".join(parts)


#: What converts the counts of space-separated words to those of each tokenizer's own words.
_RULES = {"whitespace": _whitespace, "letters": _letters, "tweets-csv": composed}
