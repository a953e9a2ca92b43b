"""Find and unpack submissions, in the forms that courses deliver. Runs on the controller."""
