"""`python -m wc`: the commands through which the controller drives jobs. Runs on hosts."""
