"""Find jobs by name, and work out their state from all hosts' answers. Runs on the controller."""
