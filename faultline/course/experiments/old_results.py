"""Recognize the experiment names and questions that older versions used."""

from __future__ import annotations

from zlib import crc32

#: Maps the old names of renamed experiments to their current names.
RENAMED = {"thief": "duplicate-commits"}
#: The CRC-32 of "NAME QUESTION" for each question as older versions worded it. Results stored with
#: that wording are still valid. Remove an entry if the meaning of its question changes.
OLDER_QUESTIONS = {
    0x4F91D146, 0x92C125F8, 0x18831BBA, 0xC6829411, 0x83ED42F2, 0xC5F5C75A, 0x6B32DF01, 0x14E2A313,
    0xEFF1B9DA, 0xFDB112F7, 0x8F2BA798, 0x55DDAA1C, 0xAB04B2C3, 0xAF135C9F, 0x35C5C681, 0x1D57D652,
    0x25BF7A18, 0x1AFD220F, 0xED244708, 0x910DA903, 0xA31DBD05, 0xDFF1BF6C, 0x308B69EB, 0x3EF14361,
    0x80CACF9B, 0x7C28E7CE, 0xD9FF891F, 0x23279EBE, 0x8477A937, 0x0176EB2E,
}  # fmt: skip


def is_older_wording(experiment: str, question: str) -> bool:
    """Return whether an older version of a built-in experiment used this question text."""
    return crc32(f"{experiment} {question}".encode()) in OLDER_QUESTIONS
