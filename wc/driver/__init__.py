"""The driver, which runs on each host to enqueue its splits and see jobs through to completion."""
