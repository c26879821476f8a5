"""Runs this node's replica of a database."""
