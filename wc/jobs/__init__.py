"""A job's specification, and its files on a driver's disk. Runs on hosts and on the controller."""
