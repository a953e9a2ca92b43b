"""Apply the newer whitespace tokenizers' rules to words that have already been split.

For speed, the kernels split raw bytes and then reprocess the few distinct words that need
normalizing. See wc/text/tokenizers.py for the rules.
"""

from __future__ import annotations

from unicodedata import is_normalized

from wc.text.tokenizers import tokenizer


def changed_words(text: str, name: str) -> dict[str, list[str]]:
    """Map each word that the named tokenizer might change to its replacement words.

    ``text`` contains one word per line.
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
