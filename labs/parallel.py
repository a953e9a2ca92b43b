"""Count the words in a set of files, using several processes.

Usage: python3 labs/parallel.py 4 'data/*.csv'

The output is the same as that of labs/serial.py.
"""

from __future__ import annotations

import multiprocessing
import sys
from collections import Counter

if __name__ == "__main__":
    from serial import count, files, show

    if len(sys.argv) < 3 or not sys.argv[1].isdecimal():
        sys.exit(__doc__)
    result: Counter[str] = Counter()
    with multiprocessing.Pool(int(sys.argv[1])) as pool:
        for words in pool.imap_unordered(count, files(sys.argv[2:])):
            result.update(words)
    show(result)
