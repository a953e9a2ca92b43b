"""Sort lines in byte order. With multiple reduce tasks, merge the output using `sort -m`."""

escape = False  # Write each line exactly as it was read.


def map(place, line):
    yield line, ()


def reduce(line, times):
    yield from times
