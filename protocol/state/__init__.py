"""The state of one node, as plain values."""
