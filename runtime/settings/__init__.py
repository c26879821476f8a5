"""The node's settings: their sections, what a value may be, and the page
``specs/reference/settings.md`` (``python -m runtime.settings``).

Read ``sections`` first.
"""
