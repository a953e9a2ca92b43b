"""From the words of the tokenizer whitespace to those of its later rules (wc/text/tokenizers.py).

Kernels find words in bytes, for speed. Few distinct words need another look.
"""

from __future__ import annotations

from unicodedata import is_normalized

from wc.text.tokenizers import tokenizer


def changed_words(text: str, name: str) -> dict[str, list[str]]:
    """Return the words of ``text``, a word a line, that the tokenizer of that name may change, and
    what it makes of each."""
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
