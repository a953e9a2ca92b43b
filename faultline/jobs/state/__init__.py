"""Find jobs by name and determine their state across all hosts. Runs on the controller."""
