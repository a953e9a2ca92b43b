"""Run the word count's commands on hosts, and read their answers. Runs on the controller."""
