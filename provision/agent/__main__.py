"""`python -m provision.agent FOLDER`: read one request from standard input and print the reply.

If the result is an iterator, each item is printed as a separate reply. If the request fails, the
agent exits with code 1. It also writes the error to standard error for the shell scripts that
provision and destroy hosts.
"""

import gc
import json
import sys
from collections.abc import Iterator

import msgspec

from faultline_common.protocol.messages import RequestError, decode


def main(folder: str) -> None:
    try:
        request = decode(json.load(sys.stdin))
        outcome = request.run(folder)

        results = outcome if isinstance(outcome, Iterator) else [outcome]
        for result in results:
            print(json.dumps({"result": msgspec.to_builtins(result)}), flush=True)
    except Exception as error:
        _report(error)
        sys.exit(1)


def _report(error: Exception) -> None:
    kind = error.kind if isinstance(error, RequestError) else "failed"
    is_expected = isinstance(error, RequestError | OSError)
    message = str(error) if is_expected else repr(error)

    print(json.dumps({"error": {"kind": kind, "message": message}}), flush=True)
    print(message, file=sys.stderr)


if __name__ == "__main__":
    main(sys.argv[1])
    gc.freeze()  # skip the garbage collection at exit, which takes a tenth of a typical request
