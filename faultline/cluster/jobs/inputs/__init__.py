"""List and check a job's input files, and divide them among the hosts."""
