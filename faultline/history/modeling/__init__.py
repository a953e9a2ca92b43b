"""Check the calls of any data type against a model, which is a plain Python class.

A key's calls are valid if some order of them, consistent with real time, makes a new instance of
the model return what the clients saw, or accept it (see checked_results.py). Start with
`model_keys` in model_rules.py:

1. killed_clients.py adds the calls that may undo the work of a killed client.
2. order_search.py looks for an order. call_plan.py tells it which calls it can choose from at each
   point, and model_runner.py runs the user's code.
3. If there is no order, the search is repeated with the argument types of readings.py. After
   that, model_messages.py explains how far it got.
"""
