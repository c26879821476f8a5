"""Renders flight recordings or a scenario as one HTML page. Read ``command`` first.

``recordings`` reads files, ``story`` turns steps into rows, ``arrows`` matches sent and received
messages, and ``page`` writes the file, which ``page.js`` draws.
"""
