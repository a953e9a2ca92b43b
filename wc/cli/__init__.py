"""The `python -m wc` commands, which the controller runs on hosts to manage jobs."""
