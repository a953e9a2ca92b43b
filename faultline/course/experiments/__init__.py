"""Run course experiments on a temporary cluster. This package runs on the controller."""
