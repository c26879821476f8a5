"""The confined program that reads and rehearses migrations. The node never imports it.

Start with ``rehearsal``, which is the program's main loop. ``folders`` reads what migration tools
write.
"""
