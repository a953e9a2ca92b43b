"""The experiments of each lab of the course. Runs on the controller."""
