"""How a process records what it does. :mod:`runtime.admin` serves the status and the metrics.

``logs`` configures structured logging, and ``histogram`` counts latencies.
"""
