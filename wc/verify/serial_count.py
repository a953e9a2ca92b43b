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
from functools import partial
from io import BufferedReader
from itertools import filterfalse, groupby
from unicodedata import category, is_normalized, normalize

from wc.text.unicode_14 import later_character
from wc.verify import serial_csv
from wc.verify.count_table import Columns
from wc.verify.file_text import CHUNK, Part, codec_of, compression, text_of
from wc.verify.word_table import count_words

Progress = Callable[[int], None]
"""Called periodically with the total number of bytes read from disk so far."""

REPORT_CHARACTERS = 1_000_000  # approximate interval between progress reports


def count_parts(
    parts: Iterable[Part],
    tokenizer: str,
    errors: str,
    progress: Progress = lambda _: None,
    open_file: Callable[[str], AbstractContextManager[BufferedReader]] | None = None,
) -> Iterator[Columns]:
    """Count several files or parts of files. A word's count may be spread over several items.

    Compression is detected automatically. `errors` is "strict" or "replace". Raises OSError if a
    file cannot be read, or ValueError (including UnicodeDecodeError) for invalid content or an
    unknown tokenizer.
    """
    if tokenizer not in _COUNTERS:
        raise ValueError(f"Unknown tokenizer {tokenizer!r}. Choose from {', '.join(_COUNTERS)}.")
    csv_rules, apply_rules = _COUNTERS[tokenizer]
    done = 0  # bytes in the completed parts
    unreported = 0  # characters

    def blocks(disk: BufferedReader, part: Part) -> Iterator[str]:
        nonlocal done, unreported
        text = text_of(disk, part, errors)
        while block := text.read(CHUNK):
            unreported += len(block)
            if unreported >= REPORT_CHARACTERS:
                progress(done + disk.tell() - part.start)
                unreported = 0
            yield block
        done += disk.tell() - part.start

    def texts() -> Iterator[str]:
        for part in parts:
            with open_file(part.path) if open_file else open(part.path, "rb") as disk:
                try:
                    yield from _texts(blocks(disk, part), part, csv_rules)
                except ValueError as error:
                    error.add_note(f"The error occurred while counting {part.path!r}.")
                    raise

    counts = count_words(texts(), " " if csv_rules else None)
    progress(done)

    def adjusted(some: Columns) -> Columns:
        if tokenizer.startswith(("whitespace", "tweets-csv")):  # These change very few words.
            wide = " ".join(filterfalse(str.isascii, some[0]))
            if "\ufeff" not in wide and is_normalized("NFC", wide):
                return some
        words = apply_rules(Counter(dict(zip(*some, strict=True))))
        return [*words], [*words.values()]

    return map(adjusted, counts)


def cut(whole: Part, tokenizer: str, size: int) -> Iterator[Part]:
    """Divide a file into parts of roughly `size` bytes.

    Each part is extended to the next ASCII whitespace, so words and characters are never split.
    See `serial_csv.cut` for files of records. Compressed files and files that are not in UTF-8 stay
    whole.
    """
    with open(whole.path, "rb") as disk:
        if compression(disk) or codec_of(disk.peek(), whole.encoding) != "utf-8":
            yield whole
            return
        if rules := 4 if whole.by_field else _COUNTERS.get(tokenizer, (0,))[0]:
            yield from serial_csv.cut(disk, whole, rules, size)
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


def _texts(blocks: Iterator[str], part: Part, csv_rules: int) -> Iterator[str]:
    """Return the text to count in a part, as pieces that do not divide any word."""
    if part.by_field:
        return map(" ".join, serial_csv.values(blocks, 4, part))
    if csv_rules:
        return map(serial_csv.tweets, serial_csv.values(blocks, csv_rules, part))
    return _whole_words(blocks)


def _whole_words(blocks: Iterator[str]) -> Iterator[str]:
    rest = ""  # a word that may continue in the next block
    for block in blocks:
        begun = "" if block[-1].isspace() else block.rsplit(maxsplit=1)[-1]
        if len(begun) < len(block):
            yield rest + block.removesuffix(begun)
            rest = ""
        rest += begun
    yield rest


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
    """Normalize words to NFC in place, merging the counts of words that become identical."""
    wide = filterfalse(str.isascii, counts)
    for word in [word for word in wide if not is_normalized("NFC", word)]:
        parts = [word] if rules == 2 else _known_and_later(word)
        parts[::2] = [normalize("NFC", part) for part in parts[::2]]
        number = counts.pop(word)
        counts["".join(parts)] += number
    return counts


#: For each tokenizer, the version of its CSV rules (or 0), and a function that adjusts the totals.
_COUNTERS: dict[str, tuple[int, Callable[[Counter[str]], Counter[str]]]] = {
    "whitespace": (0, _unchanged),
    "letters": (0, _letters),
    "tweets-csv": (1, _unchanged),
    # Later versions of the tokenizer rules (wc/text/tokenizers.py).
    "whitespace-2": (0, _whitespace_2),
    "letters-2": (0, _letters_2),
    "tweets-csv-2": (2, composed),
    "whitespace-3": (0, partial(_whitespace_2, rules=3)),
    "letters-3": (0, partial(_letters_2, rules=3)),
    "tweets-csv-3": (2, partial(composed, rules=3)),
    "tweets-csv-4": (4, partial(composed, rules=4)),
}
