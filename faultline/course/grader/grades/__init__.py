"""Store the results of grading runs, and write the reports. Runs on the controller."""
