"""Redis limits that a job could exceed."""

#: Maximum size of a value in bytes (`proto-max-bulk-len`). Redis disconnects clients that exceed
#: it, which looks like a server failure, so callers must check the size first.
LARGEST_VALUE = 512 << 20
