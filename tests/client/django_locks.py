"""Django's reads FOR UPDATE and its commits: ``python -m tests.client.django_locks ADDRESS``. It
ends with an error if something is not as it should be."""

from __future__ import annotations

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import django
import pytest
from django.conf import settings
from django.db import InternalError, OperationalError, models, transaction

from tests.client.faults import Network
from torpor import dbapi


def main(address: str) -> None:
    key, _, place = address.removeprefix("torpor://:").partition("@")
    database = {"ENGINE": "torpor.django", "NAME": f"torpor://{place}", "PASSWORD": key}
    settings.configure(DATABASES={"default": database | {"OPTIONS": {"client_factory": Network}}})
    django.setup()

    class Counter(models.Model):
        n = models.IntegerField()

        class Meta:
            app_label = "locks"
            db_table = "counter"

        def __str__(self) -> str:
            return str(self.n)

    counters: Any = Counter.objects

    def increment(number: int) -> None:
        with transaction.atomic():
            counter = counters.select_for_update(skip_locked=number % 2 == 0).get(id=1)
            time.sleep(0.002)
            counter.n += 1
            counter.save()
        counters.update_or_create(id=1, defaults={"n": models.F("n") + 1})
        with transaction.atomic():  # Here a savepoint precedes the read.
            counters.update_or_create(id=1, defaults={"n": models.F("n") + 1})

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(increment, range(80)))
    assert counters.get().n == 240

    with closing(dbapi.connect(address)) as holder:
        holder.execute("BEGIN IMMEDIATE")
        began = time.monotonic()
        with pytest.raises(OperationalError, match="locked"), transaction.atomic():
            counters.select_for_update(nowait=True).get()
        assert time.monotonic() - began < 2

    Network.loses_commits = True
    with pytest.raises(InternalError), transaction.atomic():
        counters.update(n=0)
    Network.loses_commits = False
    for _ in range(2):
        with pytest.raises(InternalError):
            transaction.commit()
    with transaction.atomic():
        counters.update(n=models.F("n") + 1)
    transaction.commit()
    assert counters.get().n == 241


if __name__ == "__main__":
    main(sys.argv[1])
