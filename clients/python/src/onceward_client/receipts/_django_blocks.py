"""What Django's public functions tell about the `atomic` blocks of the present thread."""

from __future__ import annotations

from django.db import transaction


def is_in_block(alias: str) -> bool:
    try:
        transaction.get_rollback(alias)
    except transaction.TransactionManagementError:
        return False
    return True


def is_to_commit(alias: str) -> bool:
    """Whether a block is open, and not marked for a rollback. Those of Django's `TestCase` don't count."""
    if not is_in_block(alias) or transaction.get_rollback(alias):
        return False
    try:
        # Django allows a durable block only in a test's own. This one runs no statement.
        with transaction.atomic(alias, savepoint=False, durable=True):
            return False
    except RuntimeError:
        return True
