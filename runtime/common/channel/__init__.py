"""What a node and its gateway workers send to each other over their socket pair.

Start with ``frames``, which has all messages and their encoding. The other files define values that
frames carry:

- ``worker_config`` has the settings of a worker, which are the first frame of every channel.
- ``tally`` has the counts that a worker reports for :mod:`runtime.node.statistics`, and
  ``histogram`` counts latencies.

``lag`` measures the time of a round trip on the channel.
"""
