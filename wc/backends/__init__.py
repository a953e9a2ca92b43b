"""The Redis access layer used on hosts. The server-side functions are in lua/."""
