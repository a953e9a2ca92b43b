"""Check whether the history of a register is linearizable. Runs on the controller."""
