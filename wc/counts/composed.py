"""Normalize words for version 2 and later of the `whitespace` tokenizer.

For speed, the counting code first splits the raw bytes into words, and then reprocesses the few
distinct words that need normalizing. See wc/text/tokenizers.py for the rules.
"""

from __future__ import annotations

from unicodedata import is_normalized

from wc.text.tokenizers import tokenizer


def changed_words(text: str, name: str) -> dict[str, list[str]]:
    """Find the words in ``text`` that the tokenizer ``name`` might normalize or split.

    ``text`` contains one word per line. Return a dict that maps each affected word to the list of
    words that replace it.
    """
    if _is_unchanged(text):
        return {}
    changed = {}
    for word in text.split("\n"):
        if not _is_unchanged(word):
            stream = tokenizer(name).start()
            changed[word] = stream.feed(word) + stream.finish()
    return changed


def _is_unchanged(text: str) -> bool:
    return text.isascii() or (is_normalized("NFC", text) and "\ufeff" not in text)
