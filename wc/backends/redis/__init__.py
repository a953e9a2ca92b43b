"""The backend for a standalone Redis server, which the other backends extend. Runs on hosts."""
