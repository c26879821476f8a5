"""Registers the commands of this package, if it is in ``INSTALLED_APPS``."""

from django.apps import AppConfig


class TorporConfig(AppConfig):
    name = "torpor.django"
    label = "torpor"
