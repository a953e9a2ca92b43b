"""All access to Redis. lua/ has the functions that run inside it. Runs on hosts."""
