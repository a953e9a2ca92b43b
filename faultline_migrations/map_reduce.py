"""Convert the record of counted input that releases wrote next to an engine's output."""

from __future__ import annotations

from typing import Any


def upgrade_input_record(record: dict[str, Any]) -> dict[str, Any]:
    """Return a record in today's format (wc/mapreduce/formats/counted_input.py).

    Raises LookupError or TypeError if it is malformed.
    """
    if record["version"] != 1:
        return record

    # Every release that wrote a record had today's rules for words, but put their number in the
    # tokenizer's name. The first of them did not record the globs.
    reading = record["reading"]
    tokenizers = {
        "whitespace-3": "whitespace",
        "letters-3": "letters",
        "tweets-csv-4": "tweets-csv",
    }
    changes = {"tokenizer": tokenizers[reading["tokenizer"]], "odd_quotes": reading["by_field"]}
    return {"patterns": "", "listed": 0} | record | {"version": 2, "reading": reading | changes}
