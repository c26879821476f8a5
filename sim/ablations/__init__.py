"""The engine's safeguards, and what replaces each of them while it is switched off.

With a safeguard switched off, some scenario has to fail: this proves that the scenarios cover it.
Read ``table`` first.
"""
