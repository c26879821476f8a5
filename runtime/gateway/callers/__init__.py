"""Who is calling, and how much of a worker they may use.

- ``authentication``: from headers to a caller, by the keys and tokens of
  :mod:`runtime.common.trust`.
- ``rate_limits``: limits for each key and application. ``scheduler``: turns on the event loop.
  ``admission``: the requests in flight.
"""
