"""Draw a run's timeline from its folder alone: as a picture, and as an interactive page."""
