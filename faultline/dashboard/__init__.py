"""`fab dashboard`: a live web page and Prometheus metrics. Runs on the controller."""
