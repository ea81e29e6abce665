import django
from django.apps import AppConfig
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections

from ._table import DIALECTS

if django.VERSION < (5, 2):
    raise ImproperlyConfigured("onceward_client.receipts needs Django 5.2 or newer, for its model's composite primary key")


class ReceiptsConfig(AppConfig):
    name = "onceward_client.receipts"
    label = "onceward_receipts"

    def ready(self) -> None:
        if hasattr(settings, "ONCEWARD"):
            from ..django import sweep_after_requests

            alias = settings.ONCEWARD.get("database") or DEFAULT_DB_ALIAS
            if connections[alias].vendor in DIALECTS:
                sweep_after_requests(alias)
