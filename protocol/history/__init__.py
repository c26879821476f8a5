"""Decides when a database's history is archived, uploaded and evicted (decision 0064).

The engine knows positions, never bytes. Read ``archive`` first, then ``tail``.
"""
