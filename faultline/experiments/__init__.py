"""Experiments that answer a question by measuring a temporary cluster. Runs on the controller."""
