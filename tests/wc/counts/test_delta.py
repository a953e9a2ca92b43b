"""The binary format of deltas, which has exactly one valid encoding for any set of counts."""

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.wc.support import strategies
from wc.counts import delta
from wc.counts.delta import word_hash

SAMPLE = {"": 3, "b": 1, "a": 300, "é": 2, "\U0001f980": 1, "x" * 300: 70000}


def with_valid_checksum(packed: bytes) -> bytes:
    """Recompute a delta's checksum, to simulate a writer that produced invalid contents."""
    return packed[:4] + delta._digest(packed[20:]) + packed[20:]


def test_a_delta_has_the_documented_byte_layout():
    packed = delta.pack({"é": 1, "a": 258})
    assert packed[:4] == b"FLD\x02"
    assert packed[4:20] == delta.checksum(packed)
    assert packed[20:40] == struct.pack("<QQBB2x", 2, 259, 2, 1)
    # Words are ordered by hash, so "a" (0x3610e35c) comes before "é" (0x4623e6fb).
    assert packed[40:] == bytes([2, 1, 1, 0]) + bytes([1, 2]) + "aé".encode()
    assert delta.header(packed) == delta.Header(2, 259, 2, 1)


def test_an_empty_delta_is_just_a_header():
    packed = delta.pack({})
    assert len(packed) == delta.HEADER_BYTES
    assert delta.header(packed) == delta.Header(0, 0, 1, 1)
    assert delta.unpack(packed) == {}


@given(strategies.counts)
def test_unpacking_returns_the_packed_counts_in_hash_order(counts):
    packed = delta.pack(counts)
    unpacked = delta.unpack(packed)
    assert unpacked == counts
    assert list(unpacked) == sorted(counts, key=lambda word: (word_hash(word.encode()), word))


@given(strategies.counts, st.randoms(use_true_random=False))
def test_the_encoding_does_not_depend_on_insertion_order(counts, random):
    items = list(counts.items())
    random.shuffle(items)
    assert delta.pack(dict(items)) == delta.pack(counts)


@given(strategies.counts, strategies.counts)
def test_different_counts_have_different_encodings(a, b):
    assert (delta.pack(a) == delta.pack(b)) == (a == b)


@pytest.mark.parametrize("count", [1, 255, 256, 65535, 65536, 2**32 - 1, 2**32, 2**64 - 1])
def test_a_delta_can_store_any_64_bit_count(count):
    packed = delta.pack({"w": count})
    assert 256 ** delta.header(packed).count_width > count
    assert delta.unpack(packed) == {"w": count}


@pytest.mark.parametrize(
    ("counts", "message"),
    [
        ({"a": 0}, "'a' .* at least 1, got 0"),
        ({"a": -1}, "'a' .* at least 1, got -1"),
        ({"a": 2**64}, "not fit in 64 bits"),
        ({"a": 2**63, "b": 2**63}, "not fit in 64 bits"),
        ({"\ud800": 1}, "encode .* UTF-8"),
    ],
)
def test_invalid_counts_and_words_cannot_be_packed(counts, message):
    with pytest.raises(delta.DeltaError, match=message):
        delta.pack(counts)


def test_any_corrupt_byte_is_detected():
    """Try every value for each of the first 44 bytes, and flip each bit of the later bytes."""
    packed = delta.pack(SAMPLE)
    for at in range(len(packed)):
        values = range(256) if at < 44 else [packed[at] ^ 1 << bit for bit in range(8)]
        for value in set(values) - {packed[at]}:
            with pytest.raises(delta.DeltaError):
                delta.unpack(packed[:at] + bytes([value]) + packed[at + 1 :])


def test_a_noncanonical_delta_is_refused_even_if_its_checksum_is_valid():
    packed = delta.pack(SAMPLE)
    for at in range(20, len(packed)):
        for bit in range(8):
            forged = with_valid_checksum(
                packed[:at] + bytes([packed[at] ^ 1 << bit]) + packed[at + 1 :]
            )
            try:
                counts = delta.unpack(forged)
            except delta.DeltaError:
                continue
            assert delta.pack(counts) == forged


def test_a_delta_is_refused_if_it_is_truncated_or_has_trailing_bytes():
    packed = delta.pack(SAMPLE)
    for wrong in [*(packed[:n] for n in range(len(packed))), packed + b"\0", packed + packed]:
        with pytest.raises(delta.DeltaError):
            delta.unpack(wrong)
        if len(wrong) >= delta.HEADER_BYTES:
            with pytest.raises(delta.DeltaError):
                delta.unpack(with_valid_checksum(wrong))


@given(st.binary(max_size=80))
def test_arbitrary_bytes_are_refused(noise):
    for wrong in (noise, with_valid_checksum(b"FLD\x02" + bytes(16) + noise)):
        with pytest.raises(delta.DeltaError):
            delta.unpack(wrong)


def body(words: int, total: int, widths: bytes, rest: bytes) -> bytes:
    return with_valid_checksum(
        b"FLD\x02" + bytes(16) + struct.pack("<QQ", words, total) + widths + rest
    )


@pytest.mark.parametrize(
    ("wrong", "message"),
    [
        (b"", "40 bytes .* got 0"),
        (b"PK\x03\x04" + bytes(40), "not a delta"),
        (b"FLD\x01" + bytes(40), "version 1, .* version 2"),
        (body(0, 0, b"\x03\x01\0\0", b""), "count width at byte 36 .* got 3"),
        (body(0, 0, b"\x01\x08\0\0", b""), "length width at byte 37 .* got 8"),
        (body(0, 0, b"\x01\x01\0\x01", b""), "bytes 38 and 39"),
        (body(2**64 - 1, 1, b"\x01\x01\0\0", b"ab"), "truncated"),
        (body(1, 1, b"\x02\x01\0\0", b"\x01\0\x01a"), "count width .* 1, got 2"),
        (body(1, 1, b"\x01\x02\0\0", b"\x01\x01\0a"), "length width .* 1, got 2"),
        (body(1, 2, b"\x01\x01\0\0", b"\x01\x01a"), "add up to 1, .* header says 2"),
        (body(1, 0, b"\x01\x01\0\0", b"\0\x01a"), "word 0 .* got 0"),
        (body(1, 1, b"\x01\x01\0\0", b"\x01\x02a"), "2 bytes .* byte 42, but found 1"),
        (body(2, 2, b"\x01\x01\0\0", b"\x01\x01\x01\x01ba"), "Word 1 .'a'. .* out of order"),
        (body(2, 2, b"\x01\x01\0\0", b"\x01\x01\x01\x01aa"), "Word 1 .'a'. .* out of order"),
        (body(1, 1, b"\x01\x01\0\0", b"\x01\x01\xff"), "not valid UTF-8"),
        (body(2, 2, b"\x01\x01\0\0", b"\x01\x01\x01\x01\xc3\xa9"), "not valid UTF-8"),
    ],
)
def test_the_error_says_what_is_wrong_with_a_delta(wrong, message):
    with pytest.raises(delta.DeltaError, match=message):
        delta.unpack(wrong)
