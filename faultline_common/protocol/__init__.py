"""The one protocol between the controller and a host.

    controller --frames--> agent --frames--> a handler, the word count or a solution's driver

A request is a Struct (messages.py). It travels in frames (frames.py) to a process that calls its
`run` method and sends back the reply (responder.py).
"""
