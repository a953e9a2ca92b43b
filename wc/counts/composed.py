"""Normalize words for the `whitespace` and `tweets-csv` tokenizers.

For speed, the counting code first splits the raw bytes into words, and then reprocesses the few
distinct words that need normalizing. See wc/text/tokenizers.py for the rules.
"""

from __future__ import annotations

from unicodedata import is_normalized

from wc.text.tokenizers import compose, tokenizer


def changed_words(text: str, name: str) -> dict[str, list[str]]:
    """Find the words in ``text`` that the tokenizer ``name`` might normalize or split.

    The words are separated by spaces. Return a dict that maps each affected word to the list of
    words that replace it.
    """
    if _is_unchanged(text):
        return {}
    kind = tokenizer(name)
    words = [word for word in text.split(" ") if not _is_unchanged(word)]
    if kind.is_csv:
        return {word: [compose(word)] for word in words}
    stream = kind.start()
    return {word: stream.feed(word) + stream.finish() for word in words}


def _is_unchanged(text: str) -> bool:
    return text.isascii() or (is_normalized("NFC", text) and "\ufeff" not in text)
