"""`fab chaos`: inject random faults during a job, and check the result. Runs on the controller."""
