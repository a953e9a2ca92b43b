"""Draw a recorded run as an image and as an interactive page. Runs on the controller."""
