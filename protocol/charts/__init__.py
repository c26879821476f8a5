"""The engine's state machines, declared with python-statemachine."""
