"""The contract between faultline and a solution to the labs (see docs/how-to/labs.md).

Four runtimes follow it: the sandbox for labs 1 to 4, the sandbox for lab 5, the search, and the
student's own cluster. This module runs in the solution's interpreter, so it must work on Python
3.8, with only the standard library and redis-py.
"""

from __future__ import annotations

#: How long a solution may take for a call, or go without progress. This must exceed its timeouts
#: and leases.
PATIENCE_SECONDS = 30.0
#: How long counts may take to appear on a server, in case they are written in the background.
SETTLE_SECONDS = 3.0
#: The most files in a job. A replica may have missed all of them.
MAX_FILES = 3_000
#: The most distinct words in one file.
MAX_DISTINCT_WORDS = 30_000

#: The stream to which a solution adds its files.
STREAM = "files"
REDIS_PORT = 6379
#: The number of words to ask `get_top_words()` for.
TOP_WORDS = 10
