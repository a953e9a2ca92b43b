"""Connect to Redis and Sentinel with mutual TLS, if the cluster uses it.

redis-py's own SSLConnection loads the system's certificate authorities for every connection, which
is slow and would let any of them vouch for a server. This module trusts only the cluster's
authority. TLS failures are raised as redis-py's usual connection errors and timeouts.
"""

from __future__ import annotations

import socket
import ssl
from typing import TYPE_CHECKING, Any

import redis

from wc.host.config import TLSFiles

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

_FIX = "Run `fab provision` to update the certificates, and check the hosts' clocks."


class CertificateError(redis.ConnectionError):
    """A certificate is missing, has expired or does not belong to this cluster."""


class Connection(redis.Connection):
    """A connection that uses TLS if ``tls`` is given. It never falls back to plaintext."""

    def __init__(self, *, tls: TLSFiles | None = None, **options: Any) -> None:
        self._tls = tls
        super().__init__(**options)  # type: ignore[no-untyped-call]

    def _connect(self) -> socket.socket:
        """Open the socket, and perform the TLS handshake if the cluster uses TLS."""
        plain: socket.socket = super()._connect()  # type: ignore[no-untyped-call]
        if self._tls is None:
            return plain

        server = f"{self.host}:{self.port}"
        try:
            with plain:  # wrap_socket takes over the file descriptor
                return _context(self._tls).wrap_socket(plain, server_hostname=self.host)
        except ssl.SSLCertVerificationError as error:
            cause = error.verify_message.rstrip(".")
            raise CertificateError(
                f"Cannot verify the TLS certificate of {server} ({cause}). {_FIX}"
            ) from None
        except TimeoutError:
            # A plaintext Redis treats the handshake as an unfinished command, and keeps waiting.
            raise redis.TimeoutError(
                f"The TLS handshake with {server} timed out. The server may be overloaded. If it"
                " does not use TLS yet, run `fab provision`."
            ) from None

    def on_connect_check_health(self, check_health: bool = True) -> None:
        """Log in. In TLS 1.3, this is when a client learns that its certificate was rejected."""
        try:
            super().on_connect_check_health(check_health)
        except redis.ConnectionError as error:
            cause = _tls_alert(error)
            if cause is None:
                raise
            raise CertificateError(
                f"{self.host}:{self.port} rejected this host's TLS certificate ({cause}). {_FIX}"
            ) from None


def _tls_alert(error: redis.ConnectionError) -> str | None:
    """Return the TLS alert that caused an error, such as "unknown ca", or None."""
    # redis-py wraps the SSLError, whose reason is a name such as TLSV1_ALERT_UNKNOWN_CA.
    reason = str(getattr(error.__context__, "reason", ""))
    if "_ALERT_" not in reason:
        return None
    _, _, alert = reason.partition("_ALERT_")
    return alert.lower().replace("_", " ")


class _Socket(ssl.SSLSocket):
    """A socket that raises the server's TLS alert, if there is one, instead of a broken pipe."""

    def sendall(self, data: ReadableBuffer, flags: int = 0) -> None:
        try:
            super().sendall(data, flags)
        except (ssl.SSLEOFError, ssl.SSLZeroReturnError, ConnectionError):
            self.recv(1)  # this raises the alert, if the server sent one before it hung up
            raise


def _context(files: TLSFiles) -> ssl.SSLContext:
    """Load the certificates. They are not cached, so running programs pick up renewed ones."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # this also checks the server's address
    context.sslsocket_class = _Socket
    try:
        context.load_verify_locations(files.ca)
        context.load_cert_chain(files.certificate, files.key)
    except OSError as error:
        raise CertificateError(
            f"Cannot load the TLS files {files.ca}, {files.certificate} and {files.key}"
            f" ({error.strerror}). Run `fab provision` to restore them."
        ) from None
    return context
