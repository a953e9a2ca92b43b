"""`python -m provision.agent FOLDER`: answer requests until standard input is closed."""

import gc
import sys

gc.disable()  # until the server has been imported

from provision.agent import server  # noqa: E402

server.main(sys.argv[1])
