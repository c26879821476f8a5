"""Creates databases."""
