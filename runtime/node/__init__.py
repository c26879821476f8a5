"""The process of a node.

``python -m runtime.node`` starts it. It steps the engine and runs its effects. Read
``assembly`` first, then ``driver`` and ``execute``."""
