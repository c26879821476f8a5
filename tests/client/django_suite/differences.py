"""What passes with Django's own backend for SQLite, and not here; each with its reason."""

from __future__ import annotations

import re
from typing import Final

FUNCTIONS: Final = [
    "acos",
    "asin",
    "atan",
    "atan2",
    "cos",
    "cot",
    "exp",
    "ln",
    "log",
    "power",
    "sin",
    "sqrt",
    "tan",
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
_MISSING: Final = re.compile(r"no such function: (\w+)|the function '(\w+)' is not allowed")

TESTS: Final = {
    "it tests Django's own backend": ("backends.sqlite.",),
    "it looks for the word `extract` in the SQL": (
        ".test_extract_year_exact_lookup",
        ".test_extract_year_greaterthan_lookup",
        ".test_extract_year_lessthan_lookup",
    ),
    "foreign keys are not enforced": (
        "model_fields.test_uuid.TestAsPrimaryKeyTransactionTests.test_unsaved_fk",
        "schema.tests.SchemaTests.test_fk",
    ),
    "an open transaction cannot read in a random order": (
        ".test_aggregation_random_ordering",
        "ordering.tests.OrderingTests.test_random_ordering",
    ),
    "it wants a transaction to commit that has read a row which another one has deleted": (
        ".test_concurrent_delete",
    ),
    "it times a parser of XML, without any database": (".test_crafted_xml_performance",),
    "after a failed CHECK, a transaction cannot write without a rollback to a savepoint": (
        "model_fields.test_integerfield.PositiveIntegerFieldTests.test_types",
    ),
    "times must be stored in UTC to be shown in another zone": (".test_query_convert_timezones",),
}


def explained(test: str, trace: str) -> bool:
    """Whether this failure is one of the known differences."""
    if missing := _MISSING.search(trace):
        if (missing[1] or missing[2]).lower() in FUNCTIONS:
            return True
    named = (name for names in TESTS.values() for name in names)
    return "knows no regular expressions" in trace or any(
        test.endswith(name) or (name.endswith(".") and test.startswith(name)) for name in named
    )
