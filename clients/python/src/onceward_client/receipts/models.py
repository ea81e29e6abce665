"""Django knows the table through this model, so `flush` and `TransactionTestCase` empty it."""

from functools import wraps
from typing import Any

from django.contrib.admin import AdminSite
from django.db import models

# Django 5.2 has brought composite keys. For older ones, the model names one column, and the table keeps its own key.
HAS_COMPOSITE_KEYS = hasattr(models, "CompositePrimaryKey")


class Receipt(models.Model):
    if HAS_COMPOSITE_KEYS:
        pk: Any = models.CompositePrimaryKey("scope", "account", "key")
    scope: Any = models.TextField()
    account: Any = models.TextField()
    key: Any = models.TextField(primary_key=not HAS_COMPOSITE_KEYS)
    fingerprint: Any = models.TextField()
    response: Any = models.TextField()
    unsent: Any = models.TextField(null=True)
    expires_at: Any = models.BigIntegerField()

    class Meta:
        db_table = "onceward_receipts"
        default_permissions = ()
        unique_together = () if HAS_COMPOSITE_KEYS else (("scope", "account", "key"),)

    def delete(self, using: str | None = None, keep_parents: bool = False) -> tuple[int, dict[str, int]]:
        """Leaves the same key of other accounts alone."""
        rows = Receipt.objects.using(using or self._state.db)
        return rows.filter(scope=self.scope, account=self.account, key=self.key).delete()

    def _do_update(self, rows: Any, *arguments: Any) -> Any:
        """`loaddata` must not take the same key of another account for this row."""
        inherited: Any = super()
        return inherited._do_update(rows.filter(scope=self.scope, account=self.account), *arguments)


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


if HAS_COMPOSITE_KEYS:
    _keep_out_of_admin()
