"""What passes with Django's own backend for SQLite, and not here; each with its reason."""

from __future__ import annotations

import re
from typing import Final

FUNCTIONS: Final = [
    "stddev_pop",
    "stddev_samp",
    "var_pop",
    "var_samp",
    "md5",
    "sha1",
    "sha224",
    "sha256",
    "sha384",
    "sha512",
    "reverse",
]
"""Django gives them to SQLite as functions in Python, and no pattern of SQL can stand for them."""
_MISSING: Final = re.compile(r"no such function: (\w+)")

TESTS: Final = {
    "it tests Django's own backend": (
        "backends.sqlite.test_creation.",
        "backends.sqlite.tests.Tests.test_check_database_version_supported",
    ),
    "it looks for the word `extract` in the SQL": (
        ".test_extract_year_exact_lookup",
        ".test_extract_year_greaterthan_lookup",
        ".test_extract_year_lessthan_lookup",
    ),
    "it wants a transaction to write after another one has deleted a row that it has read": (
        ".test_concurrent_delete",
    ),
    "it lowers a limit with sqlite3's `setlimit`": (
        ".test_max_query_params_respects_variable_limit",
        ".test_bulk_batch_size_respects_variable_limit",
        ".test_parameter_count_exceeds_variable_or_column_limit",
    ),
    "it expects no subclass in the stack of a warning": (".test_serialize_deprecation",),
    "it times a parser of XML, without any database": (".test_crafted_xml_performance",),
    "its rebuild copies a column that it has renamed, whose name SQLite reads as a string": (
        ".test_autofield_to_o2o",
    ),
    "times must be stored in UTC to be shown in another zone": (".test_query_convert_timezones",),
}


def explained(test: str, trace: str) -> bool:
    """Whether this failure is one of the known differences."""
    if missing := _MISSING.search(trace):
        if missing[1].lower() in FUNCTIONS:
            return True
    named = (name for names in TESTS.values() for name in names)
    return any(
        test.endswith(name) or (name.endswith(".") and test.startswith(name)) for name in named
    )
