"""The driver, a process on each host that enqueues splits and runs jobs to completion."""
