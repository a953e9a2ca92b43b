"""Grade student submissions for `fab grade`. Everything but sandbox/ runs on the controller."""

from faultline.imports import load_packages

load_packages()
