"""Read a job's counts (`top`, `count`) and check them (`verify`). Runs on the controller."""
