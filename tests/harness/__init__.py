"""Real nodes on machines of their own, clients that write down what they were told, and faults that
a seed chooses. Somebody else's checker then says whether the answers fit together.

- :mod:`network` gives each machine a network and a cable, and :mod:`machines` a disk that can be
  full, and a service manager. The tests use these two too.
- :mod:`schedule` says what goes wrong and when, and :mod:`faults` does it.
- :mod:`clients` ask, :mod:`history` has what they saw, :mod:`checker` judges it.
- :mod:`healing` is what has to hold once everything is well again.
"""
