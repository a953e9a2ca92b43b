"""Start and update supervisord, which supervisor/ configures. Runs on the controller."""
