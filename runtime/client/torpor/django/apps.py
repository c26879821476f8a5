"""Keeps tenants apart and registers the commands, if this package is in ``INSTALLED_APPS``."""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

from django.apps import AppConfig
from django.conf import settings
from django.core.checks import register

from torpor.django import binding, checks


class TorporConfig(AppConfig):
    name = "torpor.django"
    label = "torpor"

    def ready(self) -> None:
        binding.install()
        if hasattr(settings, "TORPOR_TENANTS"):
            register(checks.check_middleware)
            register(checks.check_files)
