"""The database backend for Django.

Use it with ``"ENGINE": "torpor.django"``, ``"NAME": "torpor://HOST:PORT/APP/DATABASE"`` and the key
as ``"PASSWORD"`` in ``DATABASES``. Start with ``base.py``.
"""
