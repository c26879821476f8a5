"""Scenarios made from a seed, one file for each kind of trouble.

Read ``cluster`` first.
"""
