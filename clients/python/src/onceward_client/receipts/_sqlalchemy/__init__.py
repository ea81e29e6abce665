"""Receipts for SQLAlchemy.

The work's session runs its own code for each commit, rollback and close. Only the connections below it are ours: they keep one
transaction of the database open from the first write until the receipt commits.
"""

from .transaction import SessionTransaction

__all__ = ["SessionTransaction"]
