"""Count a single file with the reference implementation that `verify` uses."""

from collections import Counter

from wc.verify.file_text import Part
from wc.verify.serial_count import count_parts


def count_file(
    path: str, tokenizer: str = "whitespace", errors: str = "strict", *, marked: bool = False
) -> Counter[str]:
    return count_parts([Part(path, marked)], tokenizer, errors)
