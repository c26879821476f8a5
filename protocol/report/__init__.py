"""Describes the engine's state to operators and tools."""
