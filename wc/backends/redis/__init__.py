"""The backend for a standalone Redis server. The other backends extend it. Runs on hosts."""
