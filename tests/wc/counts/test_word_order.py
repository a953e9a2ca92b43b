"""The words in a delta are ordered by a fixed hash function, and then by their bytes."""

from __future__ import annotations

from types import ModuleType

import pytest

from wc.counts import delta, python_kernel
from wc.counts.delta import word_hash

#: Pairs of words with the same hash. There are two lists, because words of more than 15 bytes are
#: hashed differently from shorter ones.
SHORT_COLLISIONS = ["9b7", "1895c", "18bb", "1e53b"]
LONG_COLLISIONS = [
    f"{prefix}-of-more-than-fifteen-bytes" for prefix in ("8639", "17463", "ab36", "1c238")
]


@pytest.mark.parametrize(
    ("word", "hashed"),
    [
        ("", 0xD83DD759),
        ("a", 0x3610E35C),
        ("b", 0xD2587AE3),
        ("é", 0x4623E6FB),
        ("abcdefghijklmno", 0x365A772D),
        ("abcdefghijklmnop", 0x0B280A86),
        ("abcdefghijklmnopq" * 3, 0xC9D46C69),
    ],
)
def test_the_hash_function_is_stable(word: str, hashed: int) -> None:
    """Stored deltas are ordered by this hash, so changing it requires a new format version."""
    assert word_hash(word.encode()) == hashed


@pytest.mark.parametrize("words", [SHORT_COLLISIONS, LONG_COLLISIONS], ids=["short", "long"])
def test_words_with_the_same_hash_are_ordered_by_their_bytes(
    compiled: ModuleType, words: list[str]
) -> None:
    colliding = [word.encode() for word in words]
    assert len(set(map(word_hash, colliding))) == len(words) // 2
    text = b" ".join(sorted(colliding, reverse=True))
    packed = compiled.count([text], "whitespace")
    assert packed == python_kernel.count([text], "whitespace")
    read = [word.encode() for word in delta.unpack(packed)]
    assert read == sorted(colliding, key=lambda word: (word_hash(word), word))
    tally = compiled.Tally()
    tally.add(packed)
    assert tally.pack() == packed


def test_a_delta_is_rejected_if_words_with_the_same_hash_are_out_of_order(
    compiled: ModuleType,
) -> None:
    first, second = (word.encode() for word in SHORT_COLLISIONS[:2])
    packed = delta.pack({first.decode(): 1, second.decode(): 1})
    lower, upper = sorted([first, second])
    assert packed.endswith(lower + upper)
    start = delta.HEADER_BYTES + 2
    columns = bytes([1, 1, len(upper), len(lower)])
    body = packed[delta.BODY_START : start - 2] + columns + upper + lower
    wrong = packed[: delta.DIGEST_START] + delta._digest(body) + body
    for tally in (python_kernel.Tally(), compiled.Tally()):
        with pytest.raises(delta.DeltaError, match="out of order"):
            tally.add(wrong)
        assert len(tally) == 0


def test_the_error_says_to_rerun_the_job_if_a_delta_has_an_older_format(
    compiled: ModuleType,
) -> None:
    packed = delta.pack({"a": 1})
    for tally in (python_kernel.Tally(), compiled.Tally()):
        with pytest.raises(delta.DeltaError, match=r"supports version 2\. Run the job again"):
            tally.add(packed[:3] + b"\1" + packed[4:])
