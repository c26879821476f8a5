"""Identifies the caller of a request, and limits how much of a worker each caller may use.

- ``authentication``: finds the caller from the headers, using the API keys and tokens of
  :mod:`runtime.common.trust`.
- ``rate_limits``: limits the request rate of each key and application.
- ``scheduler``: shares the worker's event loop fairly among applications and their databases.
- ``admission``: limits the number of requests in flight, and the memory of their bodies.
"""
