"""Build a job's specification, and send it to the hosts."""
