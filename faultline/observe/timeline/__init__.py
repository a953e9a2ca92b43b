"""Draw a recorded run as a picture and as an interactive page. Runs on the controller."""
