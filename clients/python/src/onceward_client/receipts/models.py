"""Django knows the table through this model, so `flush` and `TransactionTestCase` empty it."""

from typing import Any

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

    def _do_update(self, rows: Any, *arguments: Any) -> Any:
        """`loaddata` must not take the same key of another account for this row."""
        inherited: Any = super()
        return inherited._do_update(rows.filter(scope=self.scope, account=self.account), *arguments)
