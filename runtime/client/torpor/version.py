"""The version of the client. It is released together with the server, under the same number."""

__version__ = "0.10.0"
