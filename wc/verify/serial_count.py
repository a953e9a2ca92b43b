"""A simple serial word count, used by `verify` as the reference implementation.

It is written to be obviously correct and independent of the workers. The package's docstring lists
the little code that it shares with them. Where possible, it also uses a different algorithm. It
counts all files with `str.split` and a single `Counter`, and then applies the tokenizer's rules to
each distinct word.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from functools import partial
from io import BufferedReader
from itertools import chain, filterfalse, groupby
from unicodedata import category, is_normalized, normalize

from wc.text.unicode_14 import later_character
from wc.verify import serial_csv
from wc.verify.file_text import CHUNK, Part, codec_of, compression, text_of

Progress = Callable[[int], None]
"""Called periodically with the total number of bytes read from disk so far."""

REPORT_CHARACTERS = 1_000_000  # approximate interval between progress reports


def count_parts(
    parts: Iterable[Part],
    tokenizer: str,
    errors: str,
    progress: Progress | None = None,
    open_file: Callable[[str], AbstractContextManager[BufferedReader]] | None = None,
) -> Counter[str]:
    """Return the combined word counts for several files or parts of files.

    Compression is detected automatically. `errors` is "strict" or "replace". Raises OSError if a
    file cannot be read, or ValueError (including UnicodeDecodeError) for invalid content or an
    unknown tokenizer.
    """
    if tokenizer not in _COUNTERS:
        raise ValueError(f"Unknown tokenizer {tokenizer!r}. Choose from {', '.join(_COUNTERS)}.")
    add, apply_rules = _COUNTERS[tokenizer]
    counts: Counter[str] = Counter()
    done = 0  # bytes in the completed parts
    unreported = 0  # characters

    def read(size: int) -> str:
        nonlocal unreported
        block = text.read(size)
        unreported += len(block)
        if progress and unreported >= REPORT_CHARACTERS:
            progress(done + disk.tell() - part.start)
            unreported = 0
        return block

    for part in parts:
        with open_file(part.path) if open_file else open(part.path, "rb") as disk:
            try:
                text = text_of(disk, part, errors)
                (_add_field if part.by_field else add)(counts, read, part)
            except ValueError as error:
                error.add_note(f"The error occurred while counting {part.path!r}.")
                raise
            done += disk.tell() - part.start
    if progress:
        progress(done)
    return apply_rules(counts)


def cut(whole: Part, tokenizer: str, size: int) -> Iterator[Part]:
    """Divide a file into parts of roughly `size` bytes.

    Each part is extended to the next ASCII whitespace, so words and characters are never split.
    Compressed files, files of records and files that are not in UTF-8 stay whole.
    """
    with open(whole.path, "rb") as disk:
        is_utf8 = codec_of(disk.peek(), whole.encoding) == "utf-8"
        if compression(disk) or not is_utf8 or whole.by_field or tokenizer.startswith("tweets"):
            yield whole
            return
        part = whole
        while True:
            position = disk.seek(part.start + size)
            while (data := disk.read(CHUNK)) and not re.search(rb"\s", data):
                position += len(data)
            if not (space := re.search(rb"\s", data)):
                yield part
                return
            yield part._replace(end=position + space.end())
            part = Part(whole.path, start=position + space.end())


def _add_spaced(counts: Counter[str], read: Callable[[int], str], _: Part) -> None:
    """Add the whitespace-separated words in the text that `read` returns to `counts`."""
    rest = ""  # a word that may continue in the next block
    while block := read(max(CHUNK, len(rest))):
        words = (rest + block).split()
        rest = "" if block[-1].isspace() else words.pop()
        counts.update(words)
    counts.update(rest.split())


def _add_field(counts: Counter[str], read: Callable[[int], str], part: Part) -> None:
    blocks = iter(partial(read, CHUNK), "")
    values = serial_csv.values(blocks, 4, part.column, part.quoting, by_field=True)
    counts.update(chain.from_iterable(map(str.split, values)))


def _add_tweets(
    counts: Counter[str], read: Callable[[int], str], part: Part, rules: int = 2
) -> None:
    blocks = iter(partial(read, CHUNK), "")
    counts.update(serial_csv.count(blocks, rules, part.column, part.quoting))


def _unchanged(counts: Counter[str]) -> Counter[str]:
    return counts


def _letters(spaced: Counter[str]) -> Counter[str]:
    # A run of letters never contains whitespace, so it always lies within one of these words.
    counts: Counter[str] = Counter()
    for word, number in spaced.items():
        for letters, run in groupby(word, str.isalpha):
            if letters:
                counts["".join(run).lower()] += number
    return counts


def _whitespace_2(counts: Counter[str], rules: int = 2) -> Counter[str]:
    # These rules only affect words that contain a byte order mark or are not in NFC form.
    wide = filterfalse(str.isascii, counts)
    changed: Counter[str] = Counter()
    for spaced in [word for word in wide if "\ufeff" in word or not is_normalized("NFC", word)]:
        number = counts.pop(spaced)
        for word in spaced.replace("\ufeff", " ").split():
            changed[word] += number
    counts.update(composed(changed, rules))
    return counts


def _letters_2(words: Counter[str], rules: int = 2) -> Counter[str]:
    counts: Counter[str] = Counter()
    for spaced, number in words.items():
        if spaced.isascii():
            for letters in re.findall("[a-z]+", spaced.lower()):
                counts[letters] += number
            continue
        word = spaced if rules == 2 else " ".join(_known_and_later(spaced)[::2])
        # Classify each character as a letter (L), a mark (M), a joiner (J) or something else.
        kinds = "".join("J" if c in "\u200c\u200d" else category(c)[0] for c in word)
        for run in re.finditer("L[LMJ]*(?<!J)", kinds):
            counts[_lower(word[slice(*run.span())], rules)] += number
    return composed(counts, rules)


def _lower(word: str, rules: int) -> str:
    if rules == 2 or word.isascii():
        return word.lower()
    small = "".join(character.lower() for character in word)
    return small[:-1] + "\u03c2" if word[1:].endswith("\u03a3") else small  # a final sigma


def _known_and_later(word: str) -> list[str]:
    """Split a word at each character that is not in Unicode 14.0.

    Those characters are kept, and appear at the odd indices of the returned list.
    """
    return [word] if word.isascii() else later_character().split(word)


def composed(counts: Counter[str], rules: int = 2) -> Counter[str]:
    """Normalize words to NFC, merging the counts of words that become identical."""
    sums: Counter[str] = Counter()
    for word, number in counts.items():
        parts = [word] if rules == 2 else _known_and_later(word)
        parts[::2] = [normalize("NFC", part) for part in parts[::2]]
        sums["".join(parts)] += number
    return sums


#: Each tokenizer has two functions: one counts a file, and the other post-processes the totals.
_COUNTERS: dict[str, tuple[Callable[..., None], Callable[[Counter[str]], Counter[str]]]] = {
    "whitespace": (_add_spaced, _unchanged),
    "letters": (_add_spaced, _letters),
    "tweets-csv": (partial(_add_tweets, rules=1), _unchanged),
    # Later versions of the tokenizer rules (wc/text/tokenizers.py).
    "whitespace-2": (_add_spaced, _whitespace_2),
    "letters-2": (_add_spaced, _letters_2),
    "tweets-csv-2": (_add_tweets, composed),
    "whitespace-3": (_add_spaced, partial(_whitespace_2, rules=3)),
    "letters-3": (_add_spaced, partial(_letters_2, rules=3)),
    "tweets-csv-3": (_add_tweets, partial(composed, rules=3)),
    "tweets-csv-4": (partial(_add_tweets, rules=4), partial(composed, rules=4)),
}
