"""The history of databases."""
