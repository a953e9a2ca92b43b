"""Grade student submissions for `fab grade`. Everything but sandbox/ runs on the controller."""
