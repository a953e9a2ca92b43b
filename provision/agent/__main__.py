"""`python -m provision.agent FOLDER`: read one request from standard input and print the reply.

If the result is an iterator, each item is printed as a separate reply. If the request fails, the
agent exits with code 1. It also writes the error to standard error for the shell scripts that
provision and destroy hosts.
"""

import gc
import json
import sys
from collections.abc import Iterator

from provision.agent.protocol import RequestError, decode


def main(folder: str) -> None:
    try:
        result = decode(json.load(sys.stdin)).run(folder)
        for item in result if isinstance(result, Iterator) else [result]:
            print(json.dumps({"result": item}), flush=True)
    except Exception as error:
        kind = error.kind if isinstance(error, RequestError) else "failed"
        message = str(error) if isinstance(error, RequestError | OSError) else repr(error)
        print(json.dumps({"error": {"kind": kind, "message": message}}), flush=True)
        print(message, file=sys.stderr)
        sys.exit(1)


if __name__ == "__main__":
    main(sys.argv[1])
    gc.freeze()  # skip the garbage collection at exit, which takes a tenth of a typical request
