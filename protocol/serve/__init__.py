"""Answers the gateway workers."""
