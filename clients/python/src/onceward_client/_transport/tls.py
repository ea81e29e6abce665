"""The TLS settings that the clients of a process share."""

import os
import re
import ssl
from functools import lru_cache
from pathlib import Path

import httpx

_CERTIFICATE = re.compile("-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", re.DOTALL)


def read_ca(path: str | os.PathLike[str]) -> str:
    """Returns the certificates in the file of the option `ca`."""
    advice = "ca must be the path of a PEM file with at least one certificate"
    if not isinstance(path, str | os.PathLike) or "-----BEGIN" in str(path):
        raise TypeError(advice)
    try:
        # The comments of a bundle may have characters that `cadata` refuses.
        certificates = "\n".join(_CERTIFICATE.findall(Path(path).read_text("ascii", "ignore")))
        if not certificates:
            raise ValueError(f"{advice}, and {path} has none")
        tls_context(certificates)
    except OSError as error:
        raise ValueError(f"{advice}, and {path} can't be read: {error}") from None
    return certificates


def tls_context(ca: str | None) -> ssl.SSLContext:
    """Trusts only the certificates in `ca`, or else those that httpx trusts."""
    # gevent replaces the class, in gunicorn's workers even after the application has made its first calls.
    return _context_for(ca, (id(ssl.SSLContext), os.environ.get("SSL_CERT_FILE"), os.environ.get("SSL_CERT_DIR")))


@lru_cache(16)
def _context_for(ca: str | None, _circumstances: tuple[object, ...]) -> ssl.SSLContext:
    return httpx.create_ssl_context() if ca is None else ssl.create_default_context(cadata=ca)
