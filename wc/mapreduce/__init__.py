"""Run the user's map and reduce functions (app.py). Runs on hosts, or in another engine."""
