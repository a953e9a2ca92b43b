"""The requests that the controller can send to the word count on a host.

Each request is a Struct, like the agent's. Its fields are the arguments, and its `run` method
answers it on the host, as the worker user (wc/cli/server.py):

    reply = cluster.call(host, ReadRepair(job="pets", source=["h1"]))

Both the controller and the hosts import these modules, so each `run` method imports the code that
it needs. Importing the Redis client would take longer than most commands do.
"""
