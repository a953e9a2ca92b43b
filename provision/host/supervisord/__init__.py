"""Start supervisord on a host, and keep track of the processes that it runs."""
