"""The fuzzers' initial inputs, in the layout that each harness expects."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from wc.counts import delta

SPACES = "".join(chr(c) for c in range(0x3001) if chr(c).isspace())
WORDS = "to be or not to be, that is the question: Whether 'tis nobler in the mind to suffer"

TEXTS = [
    WORDS.encode(),
    "é".join(SPACES).encode(),
    SPACES.encode() + b"end",
    b"abcdefghijkl abcdefghijklm abcdefghijklmnop abcdefghijklmnopq " * 3,
    " ".join(f"w{n * n}" for n in range(250)).encode(),
    b"same start of many words " + b" ".join(b"x" * 30 + b"%d" % n for n in range(60)),
    "漢字\u3000漢字\u2003\U0001f980\u00a0straße".encode() * 20,
    b"zeros \0 \0\0 a\0 a a\0\0\0\0\0\0\0\0\0 a\0\0\0\0\0\0\0\0",
    b"cut \xe3\x80",
    b"no start \x80",
    b"surrogate \xed\xa0\x80 more",
    b"long" * 100 + b" " + b"\xe2\x80\x83" * 50,
]

RUNS = [
    b"The QUICK brown Fox@[`{ AZaz jumps-over_the 7 lazy dogs" * 3,
    "Страшно, аж Жуть «ёлки» STRASSE Straße naïve CAFÉ".encode() * 4,
    "漢字、漢字。\U0001d4b3\U00010400x\u00c9".encode() * 20,
    b"x" * 70 + "é".encode() * 70 + b"Y" * 70,
]

COUNTS: list[dict[str, int]] = [
    {},
    {"": 1},
    {"a": 1, "é": 258},
    {word: 2**at for at, word in enumerate(WORDS.split())},
    {"many": 2**40, "few": 1},
    {"all": 2**64 - 1},
    {"x" * 300: 1, "x" * 12: 2, "x" * 13: 3, "\0": 4, "\0\0": 5},
    {f"w{n}": n + 1 for n in range(100)},
    {"\ud7ff": 1, "\ue000": 1, "\uffff": 1, "\U00010000": 1, "\U0010ffff": 1},
]


def write_seeds(target: str, folder: Path) -> None:
    """Write a target's initial inputs to ``folder``."""
    folder.mkdir(parents=True, exist_ok=True)
    for number, seed in enumerate(_SEEDS[target]()):
        (folder / f"seed-{number:02}").write_bytes(seed)


def _texts() -> list[bytes]:
    lengths = bytes([1, 2, 3, 5, 7, 11, 13, 64, 63, 65, 0, 17, 31, 127, 128, 255])
    whole = [bytes(8) + b"\0\5" + how + text for how in (b"\0", b"\2") for text in TEXTS + RUNS]
    # These bytes tell take_cuts() in cut_text.h how to split the text. The first byte selects all
    # 16 chunk lengths. The second byte selects 8 lengths, and treats runs of letters as words.
    cut = [b"\x3d", b"\x1f"]
    return whole + [
        bytes(8) + b"\0\2" + how + text + lengths for how in cut for text in TEXTS + RUNS
    ]


def _records() -> list[bytes]:
    records = f'1,{WORDS}\n \t\n2, "a,  ""b""\nc"d\n3,"N/A",x"\n4\n,#N/A N/A,\n'.encode()
    records += b'5,"%b"\n' % b" ".join(TEXTS[3:7])
    dialects = [(0, b",", b"\n"), (5, b";", b"\n"), (10, b"\t", b"\r\n"), (19, b"|", b"\r")]
    second_of_three = 10
    return [
        bytes([style, second_of_three, step]) + records.replace(b",", sign).replace(b"\n", ending)
        for style, sign, ending in dialects
        for step in (0, 1, 50)
    ]


def _json_lines() -> list[bytes]:
    lines = rb"""{"id": -12.50e+3, "a": "\"\\\/\b\f\n\r\t \u00e9\u20AF \ud83d\uDE00 \udfff\ud83d\n"}
 {"m": {"a": "%b", "m": {"a": "deep"}}, "m.a": null, "a": {"": "x"}}

{"a": "old", "b": [0, 1E9, true, false, [], {"\u0061": {}}], "a": NaN, "m.a": "exact", "m": 1}
{"\u0061": "escaped"}
{"m": [{"a": "one"}, 2, [{"a": null}, {"a": "two", "m": []}]], "b": 1}
{"m.m": [{"a": "below a dotted key"}]}
{"b": %b}
{"a": "cut"""
    return [bytes([name]) + lines % (WORDS.encode(), b"[" * 40 + b"]" * 40) for name in range(4)]


def _deltas() -> list[bytes]:
    # If the first byte is 0, the rest of the input is a packed delta. Otherwise, the harness builds
    # a delta from the input and then corrupts it.
    raw = [b"\0" + delta.pack(counts) for counts in COUNTS]
    return raw + [b"\1\20\0\0" + text for text in TEXTS] + [b"\3\60\0\0" + text for text in TEXTS]


_SEEDS: dict[str, Callable[[], list[bytes]]] = {
    "count": _texts,
    "csv": _records,
    "delta": _deltas,
    "json": _json_lines,
}
