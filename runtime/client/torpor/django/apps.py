"""Registers the commands, and keeps tenants apart if the project has ``TORPOR_TENANTS``."""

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
        """Whether the project has started with tenants. A setting that is added later does not
        count, because ``binding`` would not be installed."""
        return hasattr(settings, "TORPOR_TENANTS")

    def ready(self) -> None:
        # A project without tenants keeps Django's and Python's own functions.
        if self.has_tenants:
            binding.install()
            register(checks.check_middleware)
            register(checks.check_files)
