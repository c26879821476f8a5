"""Describes the engine to operators and tools, and changes nothing: ``views`` and ``advice`` (the
status), ``recording`` (the flight recorder's format), ``describe`` (generated pages)."""
