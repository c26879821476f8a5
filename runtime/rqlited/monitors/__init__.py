"""Regular checks of the running rqlited processes.

Each file is one reason to step in."""
