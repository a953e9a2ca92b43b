"""Count requests and bytes per URL and status code in Common Log Format access logs."""

import re

REQUEST = re.compile(r'^\S+ \S+ \S+ \[[^\]]*\] "\S+ (\S+)[^"]*" (\d{3}) (\d+|-)')


def map(place, line):
    if match := REQUEST.match(line):
        address, status, size = match.groups()
        yield (address, int(status)), (1, 0 if size == "-" else int(size))


def reduce(request, sizes):
    requests = total = 0
    for number, size in sizes:
        requests, total = requests + number, total + size
    yield requests, total


combine = reduce
