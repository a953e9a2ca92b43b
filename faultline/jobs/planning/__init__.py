"""Turn options and files into a job, and submit it to the hosts. Runs on the controller."""
