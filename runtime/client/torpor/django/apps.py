"""The Django application, which provides the management commands. If the project has the setting
``TORPOR_TENANTS``, it also installs the patches and checks that isolate tenants from each other."""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

from functools import cached_property

from django.apps import AppConfig
from django.conf import settings
from django.core.checks import register

from torpor.django import binding, checks


class TorporConfig(AppConfig):
    name = "torpor.django"
    label = "torpor"

    @cached_property
    def has_tenants(self) -> bool:
        """Whether ``TORPOR_TENANTS`` was set when Django started. Setting it later does not count,
        because the patches that isolate tenants are installed only at startup."""
        return hasattr(settings, "TORPOR_TENANTS")

    def ready(self) -> None:
        # A project without tenants keeps Django's and Python's own functions.
        if self.has_tenants:
            binding.install()
            register(checks.check_middleware)
            register(checks.check_queues)
