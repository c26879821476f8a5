"""Describes the engine to operators and tools, and changes nothing.

``views`` and ``advice`` make up the status, and ``describe`` writes the generated pages.
"""
