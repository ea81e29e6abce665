"""Django knows the table through this model, so `flush` and `TransactionTestCase` empty it."""

from functools import wraps
from typing import Any

from django.contrib.admin import AdminSite
from django.db import models


class Receipt(models.Model):
    pk: Any = models.CompositePrimaryKey("scope", "account", "key")
    scope: Any = models.TextField()
    account: Any = models.TextField()
    key: Any = models.TextField()
    fingerprint: Any = models.TextField()
    response: Any = models.TextField()
    unsent: Any = models.TextField(null=True)
    expires_at: Any = models.BigIntegerField()

    class Meta:
        db_table = "onceward_receipts"
        default_permissions = ()


def _keep_out_of_admin() -> None:
    """The admin raises for a composite key, so a site that registers all models wouldn't start.

    Django has no option for this, and a model that `get_models` hides is also hidden from `flush` and `dumpdata`.
    """
    register = AdminSite.register

    @wraps(register)
    def register_others(site: AdminSite, model_or_iterable: Any, *arguments: Any, **options: Any) -> None:
        given = [model_or_iterable] if isinstance(model_or_iterable, type) else model_or_iterable
        register(site, [model for model in given if model is not Receipt], *arguments, **options)

    AdminSite.register = register_others  # type: ignore[method-assign, assignment]


_keep_out_of_admin()
