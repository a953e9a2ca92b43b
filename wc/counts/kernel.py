"""Define the counting kernel interface and select an implementation.

A kernel provides `count`, which turns a byte stream into encoded word counts (a delta), and
`divide`, which cuts a delta into hash ranges. Deltas are added up by tally.py. The encoding is
canonical, so all kernels produce identical output and hosts with different kernels can share a job.
Always import from this module rather than from a specific kernel.
"""

from collections.abc import Iterable
from typing import Protocol

from wc.counts import python_kernel
from wc.counts.tally import fastest
from wc.text.csv_header import COLUMN, Header
from wc.text.csv_records import Extracted
from wc.text.tweets_csv import Part


class Kernel(Protocol):
    """The interface of a kernel module."""

    KERNEL: str
    """The kernel's display name."""

    def divide(self, packed: bytes, parts: int, /) -> list[bytes]:
        """Divide a delta into one or more deltas, some of which may be empty.

        A word belongs to part `word_hash(word) * parts >> 32`. Raises DeltaError if the delta is
        invalid.
        """

    def release_memory(self) -> None:
        """Give the memory that is kept for the next split back to the operating system."""

    def valid_length(self, data: bytes, /) -> int:
        """Return the length of the longest prefix of `data` that is valid UTF-8."""

    def extract(self, data: bytes, field: Header | str, /) -> Extracted:
        """Extract a field from any number of valid records at the start of `data`, or from none.

        `field` is the header for CSV, and the field's name for JSON Lines. This is only a fast
        path, so the caller must read the remaining records.
        """

    def count(
        self,
        pieces: Iterable[bytes],
        tokenizer: str,
        errors: str = "strict",
        column: str = COLUMN,
        part: Part | None = None,
        /,
    ) -> bytes:
        """Count the words in a stream of UTF-8 chunks and return them as a delta.

        Chunks may end in the middle of a character. `errors` is "strict" or "replace", as in
        `bytes.decode`. For CSV, `column` names the column to count, and the chunks are a whole
        file unless `part` is given.

        Memory use is bounded by the largest chunk, the vocabulary and the tokenizer's buffer. The
        buffer normally holds one word. The "tweets-csv" tokenizer buffers a whole record, and
        "letters" buffers a whole run of letters and non-ASCII characters.

        Raises BadEncoding, WordTooLong or BadRecord for bad input, and ValueError for an unknown
        tokenizer. Exceptions from `pieces` are propagated.
        """


_kernel: Kernel = fastest("wc.counts.c_kernel", python_kernel)
KERNEL = _kernel.KERNEL
count = _kernel.count
divide = _kernel.divide
extract = _kernel.extract
valid_length = _kernel.valid_length
release_memory = _kernel.release_memory
