"""Create and read X.509 certificates. Import this module lazily, because `cryptography` is slow.

Each certificate's subject includes the SHA-256 hash of its private key file. Provisioning can
therefore tell whether a key belongs to a certificate without reading the key.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from ipaddress import ip_address
from typing import cast

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from provision.host.secrets.survey import sha256

#: Certificates must also be valid on a host whose clock is behind, or was reset by a reboot.
VALID_FROM = datetime(1970, 1, 1, tzinfo=UTC)
_UNREADABLE = (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm, x509.InvalidVersion)


@dataclass(frozen=True)
class Certificate:
    """A verified certificate. `addresses` is empty for a certificate authority."""

    pem: bytes
    key_hash: str
    expires: datetime
    addresses: tuple[str, ...]


def new_key() -> bytes:
    return ec.generate_private_key(ec.SECP256R1()).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def is_key(pem: bytes) -> bool:
    """Return True if `pem` is an intact private key of the kind that `new_key` creates."""
    try:
        return isinstance(_load_key(pem), ec.EllipticCurvePrivateKey)
    except _UNREADABLE:
        return False


def read(pem: bytes, issuer: bytes) -> Certificate | None:
    """Parse a certificate. Return None if it is damaged, or if `issuer` did not sign it."""
    try:
        parsed = x509.load_pem_x509_certificate(pem)
        parsed.verify_directly_issued_by(x509.load_pem_x509_certificate(issuer))
        return _describe(parsed)
    except _UNREADABLE:
        return None


def for_authority(key: bytes, expires: datetime) -> Certificate:
    """Create a self-signed certificate. All certificates for one key are interchangeable."""
    builder = _builder(_authority_name(key), key, expires, is_authority=True)
    return _sign(builder, key)


def for_host(
    name: str, address: str, key: bytes, authority_key: bytes, expires: datetime
) -> Certificate:
    """Create a certificate that a host can use both as a server and as a client."""
    addresses = x509.SubjectAlternativeName([x509.IPAddress(ip_address(address))])
    uses = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
    builder = _builder(_name(f"faultline host {name}", key), key, expires, is_authority=False)
    builder = builder.add_extension(addresses, critical=False).add_extension(uses, critical=False)
    return _sign(builder, authority_key)


def _builder(
    subject: x509.Name, key: bytes, expires: datetime, *, is_authority: bool
) -> x509.CertificateBuilder:
    """Start a certificate with the extensions that Python 3.13's strict verification requires."""
    public_key = _load_key(key).public_key()
    constraints = x509.BasicConstraints(ca=is_authority, path_length=0 if is_authority else None)
    usage = x509.KeyUsage(
        digital_signature=not is_authority,
        key_cert_sign=is_authority,
        crl_sign=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(public_key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(VALID_FROM)
        .not_valid_after(expires)
        .add_extension(constraints, critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
    )


def _sign(builder: x509.CertificateBuilder, authority_key: bytes) -> Certificate:
    signer = _load_key(authority_key)
    identifier = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key())
    builder = builder.issuer_name(_authority_name(authority_key))
    builder = builder.add_extension(identifier, critical=False)
    return _describe(builder.sign(signer, hashes.SHA256()))


def _describe(parsed: x509.Certificate) -> Certificate:
    (key_hash,) = parsed.subject.get_attributes_for_oid(NameOID.SERIAL_NUMBER)
    addresses = tuple(
        str(name.value)
        for extension in parsed.extensions
        if isinstance(extension.value, x509.SubjectAlternativeName)
        for name in extension.value
    )
    pem = parsed.public_bytes(serialization.Encoding.PEM)
    return Certificate(pem, str(key_hash.value), parsed.not_valid_after_utc, addresses)


def _authority_name(key: bytes) -> x509.Name:
    return _name("faultline certificate authority", key)


def _name(common_name: str, key: bytes) -> x509.Name:
    parts = ((NameOID.COMMON_NAME, common_name), (NameOID.SERIAL_NUMBER, sha256(key)))
    return x509.Name([x509.NameAttribute(oid, value) for oid, value in parts])


def _load_key(pem: bytes) -> ec.EllipticCurvePrivateKey:
    return cast(ec.EllipticCurvePrivateKey, serialization.load_pem_private_key(pem, password=None))
