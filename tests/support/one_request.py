"""`python -m tests.support.one_request FOLDER`: run the request on standard input, as root would.

Tests use this to kill the process that runs a request, at a moment of their choosing.
"""

import json
import sys

from faultline_common.protocol.messages import decode, dumps
from faultline_common.protocol.responder import failure_of

if __name__ == "__main__":
    try:
        reply = {"result": decode(json.load(sys.stdin)).run(sys.argv[1])}
    except Exception as error:
        reply = {"error": failure_of(error)}
    sys.stdout.buffer.write(dumps(reply))
