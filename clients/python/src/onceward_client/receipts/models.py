"""Django knows the table through this model, so `flush` and `TransactionTestCase` empty it."""

from typing import Any

from django.db import models


class Receipt(models.Model):
    scope: Any = models.TextField()
    account: Any = models.TextField()
    # The table's primary key has all three columns, but Django's admin refuses a model with a composite key.
    key: Any = models.TextField(primary_key=True)
    fingerprint: Any = models.TextField()
    response: Any = models.TextField()
    unsent: Any = models.TextField(null=True)
    expires_at: Any = models.BigIntegerField()

    class Meta:
        db_table = "onceward_receipts"
        default_permissions = ()
        unique_together = (("scope", "account", "key"),)

    def delete(self, using: str | None = None, keep_parents: bool = False) -> tuple[int, dict[str, int]]:
        """Leaves the same key of other accounts alone."""
        rows = Receipt.objects.using(using or self._state.db)
        return rows.filter(scope=self.scope, account=self.account, key=self.key).delete()

    def _do_update(self, rows: Any, *arguments: Any) -> Any:
        """`loaddata` must not take the same key of another account for this row."""
        inherited: Any = super()
        return inherited._do_update(rows.filter(scope=self.scope, account=self.account), *arguments)
