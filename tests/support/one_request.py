"""`python -m tests.support.one_request FOLDER`: run the request on standard input, as root would.

Tests use this to kill the process that runs a request, at a moment of their choosing.
"""

import json
import sys

from faultline_common.protocol.messages import decode

if __name__ == "__main__":
    decode(json.load(sys.stdin)).run(sys.argv[1])
