"""The database backend for Django.

Use it with ``"ENGINE": "torpor.django"`` and ``"NAME": "torpor://KEY@HOST:PORT/APP/DATABASE"``
in ``DATABASES``. Start with ``base.py``.
"""
