"""Benchmark in-memory word counting or merging for one file, and print the result as JSON.

    PYTHONPATH=CHECKOUT python bench/sections/kernel_process.py count|fold WHAT FILE [TOKENIZER]

WHAT is `c_kernel` or `python_kernel` to use a kernel from CHECKOUT, or `bytes` or `text` to use a
Counter with bytes.split() or str.split().

The work is done twice, and the first run is a warm-up. On a virtual machine, the first use of a 2
MiB page can take 1.4 ms instead of 0.2 ms, which would distort the result. The output includes
"seconds", "first" (the warm-up time), "entries" (distinct words) and "answer" (see bench/peers).
"""

from __future__ import annotations

import importlib
import json
import sys
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

from bench.peers.answer import TOP, answer, answer_of

PIECE_BYTES = 1 << 16


def time_two_runs(work: Callable[[], Any]) -> tuple[dict[str, float], Any]:
    """Run ``work`` twice, and return both timings and the result of the second run.

    The first result is freed before the second run starts.
    """
    seconds = []
    for _ in range(2):
        result, began = None, time.perf_counter()
        result = work()
        seconds.append(time.perf_counter() - began)
    return {"first": seconds[0], "seconds": seconds[1]}, result


def counter(kind: str, data: bytes) -> dict[str, Any]:
    text = data if kind == "bytes" else data.decode(errors="replace")
    times, counts = time_two_runs(lambda: Counter(text.split()))
    words = {word.decode() if kind == "bytes" else word: n for word, n in counts.items()}
    return {**times, "entries": len(counts), "answer": vars(answer_of(words))}


def kernel(verb: str, name: str, data: bytes, tokenizer: str) -> dict[str, Any]:
    module = importlib.import_module(f"wc.counts.{name}")
    pieces = [data[start : start + PIECE_BYTES] for start in range(0, len(data), PIECE_BYTES)]
    times, packed = time_two_runs(lambda: module.count(iter(pieces), tokenizer))
    tally = module.Tally()
    tally.add(packed)
    result = vars(answer(len(tally), tally.total, tally.top(TOP)))
    if verb == "fold":  # the tally already has all these words
        times, _ = time_two_runs(lambda: tally.add(packed))
    return {**times, "entries": len(tally), "answer": result}


def main() -> None:
    verb, kind, path, *tokenizer = sys.argv[1:]
    data = Path(path).read_bytes()
    if kind in ("bytes", "text"):
        figures = counter(kind, data)
    else:
        figures = kernel(verb, kind, data, *tokenizer or ["whitespace"])
    print(json.dumps({**figures, "size": len(data)}))


main()
