"""Grade student submissions for `fab grade`. Runs on the controller, except for sandbox/."""
