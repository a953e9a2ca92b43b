"""Store recorded runs, including their events and measurements. Runs on the controller."""
