"""Rate limits, idempotency keys and webhooks with an Onceward cluster."""

from ._billing import Billing, ChargedPeriod
from ._call_once import call_once, call_once_async
from ._calls import Unavailable
from ._client import AsyncOnceward, Onceward
from ._errors import CompletionPending, Fenced, Indeterminate, OtherRequest, Refused, ResultNotKept
from ._leases import Cost, RateLimited, Reservation
from ._limits import Decision, Limit, Period
from ._middleware.addresses import address_key
from ._middleware.attempt import Attempt
from ._middleware.client_address import UnknownAddress
from ._middleware.messages import Request, hashed
from ._once import Outcome
from ._plans import Assignment, Usage
from ._webhooks import Unverified

__all__ = [
    "Assignment",
    "AsyncOnceward",
    "Attempt",
    "Billing",
    "ChargedPeriod",
    "CompletionPending",
    "Cost",
    "Decision",
    "Fenced",
    "Indeterminate",
    "Limit",
    "Onceward",
    "OtherRequest",
    "Outcome",
    "Period",
    "RateLimited",
    "Refused",
    "Request",
    "Reservation",
    "ResultNotKept",
    "Unavailable",
    "UnknownAddress",
    "Unverified",
    "Usage",
    "address_key",
    "call_once",
    "call_once_async",
    "hashed",
]
