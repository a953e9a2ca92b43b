"""`fab grade`: grade students' solutions. Runs on the controller, except for sandbox/."""
