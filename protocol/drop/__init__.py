"""Drops and quarantines databases."""
