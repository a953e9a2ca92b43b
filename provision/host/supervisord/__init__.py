"""Start and update supervisord, using the templates in supervisor/. Runs on the controller."""
