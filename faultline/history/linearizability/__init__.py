"""Check whether the history of a register is linearizable. Runs on the controller.

A history is linearizable if each operation can be given one instant between its start and its end,
such that a single register would have returned the same results in that order. faultline has its
own checker because Porcupine needs Go and Knossos needs Java.

Start with `check_register` in registers.py, which takes these steps:

1. register_steps.py turns the operations into steps that expect a value, store one, or do both.
2. zones.py looks for a conflict, which is a set of steps that no order can explain. It is fast, and
   finds every conflict as long as no value is written twice.
3. Otherwise, search.py tries out orders, with linearization_walk.py, moves.py and running_steps.py.
4. minimal_conflict.py shrinks the conflict to a few steps.
5. diagnosis.py looks for the likely cause, and register_messages.py words the result.
"""
