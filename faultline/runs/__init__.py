"""The folders in which jobs are recorded, second by second, with a timeline."""
