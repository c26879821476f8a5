"""A worker's client for rqlited.

``client`` sends requests, ``pool`` hands out connections, and ``connection`` implements a single
connection.
"""
