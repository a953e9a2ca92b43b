"""The backend for one plain Redis, on which the other backends build. Runs on hosts."""
