"""Install the user's programs, and wait until they are ready. Runs on the controller."""
