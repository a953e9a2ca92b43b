"""Schedule grading runs, store the results and write the reports. Runs on the controller."""
