"""Hibernates and wakes databases."""
