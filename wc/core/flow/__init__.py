"""Rate limiting, batching and background calls for code that runs on hosts."""
