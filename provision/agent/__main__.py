"""`python -m provision.agent FOLDER`: answer requests until standard input is closed."""

import sys

from provision.agent import server

server.main(sys.argv[1])
