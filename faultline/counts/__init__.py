"""Read a job's counts (`top`, `count`) and prove them (`verify`). Runs on the controller."""
