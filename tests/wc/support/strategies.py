"""Hypothesis strategies for tricky text, chunk sizes and word counts."""

from unicodedata import normalize

from hypothesis import strategies as st

from tests.runner.random_examples import UNICODE

# All of Unicode's whitespace is in the Basic Multilingual Plane.
SPACES = [chr(c) for c in range(0x10000) if chr(c).isspace()]

# Unusual characters, truncated UTF-8 sequences and invalid bytes.
_NASTY = [
    *(
        s.encode()
        for s in ["a", "b", "Z", "\0", "é", "ß", "İ", "Σ", "Ⅷ", "½", "7", "_", "漢", "\U0001d4b3"]
    ),
    *(s.encode() for s in [*SPACES, "\r\n", "\ufeff", "\U0001f980", "\u200b", "\u0301"]),
    *(s.encode()[:cut] for s in ["é", "\u2003", "\u3000", "\U0001f980"] for cut in (1, 2, 3)),
    *(bytes([b]) for b in (0x80, 0x85, 0xA0, 0xBF, 0xC0, 0xC2, 0xE0, 0xED, 0xF0, 0xF4, 0xF5, 0xFF)),
    b"\xe0\x80\x80",
    b"\xed\xa0\x80",
    b"\xf4\x90\x80\x80",
    b"\xf0\x80",
]

nasty_bytes = st.lists(st.sampled_from(_NASTY), max_size=60).map(b"".join)
nasty_text = st.lists(
    st.sampled_from([token for token in _NASTY if token.decode(errors="ignore").encode() == token]),
    max_size=60,
).map(lambda tokens: b"".join(tokens).decode())
sizes = st.integers(min_value=1, max_value=12)
piece_sizes = st.one_of(sizes, st.just(65536))  # tiny pieces, or the whole input at once

words = st.text(UNICODE, max_size=6)
counts = st.dictionaries(words, st.integers(1, 2**40), max_size=12)


def cut(data: bytes, size: int) -> list[bytes]:
    """Cut ``data`` into pieces of ``size`` bytes."""
    return [data[at : at + size] for at in range(0, len(data), size)]


def spaced_words(text: str) -> list[str]:
    """Return the words that the whitespace tokenizer should find in some `nasty_text`."""
    return [normalize("NFC", word) for word in text.replace("\ufeff", " ").split()]
