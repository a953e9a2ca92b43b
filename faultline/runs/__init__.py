"""The folders in which runs are recorded, with their events and samples. Runs on the controller."""
