"""Join two tab-separated inputs on their first field.

A file is on the left side of the join if its name contains the `left` string.
"""

import os

arguments = {"left": "left"}
escape = False  # Write the fields exactly as they were read.


def map(place, line):
    path, _ = place
    key, _, rest = line.partition("\t")
    yield key, (int(arguments["left"] not in os.path.basename(path)), rest)


def reduce(key, rows):
    left = []  # Rows from the left side sort first.
    for is_right, rest in rows:
        if not is_right:
            left.append(rest)
        else:
            for left_rest in left:
                yield left_rest, rest
