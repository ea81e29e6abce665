import django
from django.apps import AppConfig
from django.core.exceptions import ImproperlyConfigured

if django.VERSION < (5, 2):
    raise ImproperlyConfigured("onceward_client.receipts needs Django 5.2 or newer, for its model's composite primary key")


class ReceiptsConfig(AppConfig):
    name = "onceward_client.receipts"
    label = "onceward_receipts"
