"""Finds lost or doubled rows, whatever the cause, by comparing every row with what clients were
promised, again and again for hours.

:mod:`workload` runs rounds of :mod:`activities` under :mod:`faults`. Each write of a
:mod:`database` goes into its :mod:`ledger`, against which :mod:`compare` checks every node after
each round.
"""
