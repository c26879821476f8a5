"""Operating system resources of a node, apart from the decisions on how to use them.

- Disk: ``directories`` (layout), ``reserve`` (free space), ``quota`` (size limits), ``uploads``
  (the files of imports).
- Files: ``state_files`` (small files beside the store), ``lookup`` (whether a file exists),
  ``file_stat`` (whether it has changed), ``inotify`` (what other processes do to one),
  ``memory_files`` (files that never reach a disk).
- Processes: ``processes`` (identify, measure, kill); ``loading`` (the imports of a new process);
  ``descriptors`` (the files that it inherits); ``heap`` (malloc); ``system`` (whether this
  operating system can run a node).
- CPU, network and time: ``cores``, ``priority``, ``saturation``, ``ports``, ``sockets``,
  ``signed_tcp``, ``clock``, ``timeouts`` (which do not count the node's own slowness).
- What a simulation replaces beside the clock: ``threads``, ``randomness``."""
