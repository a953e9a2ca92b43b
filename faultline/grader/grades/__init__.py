"""A course's grades: runs, their records, and the files made from them. Runs on the controller."""
