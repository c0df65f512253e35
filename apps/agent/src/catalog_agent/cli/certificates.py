"""The files that `catalog tls create` writes: a CA, and agent and user certificates."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from catalog.lowlevel import role_name
from catalog_agent.cli.output import say
from quorumkit import write_durably

CLOCK_SKEW = timedelta(hours=1)
"""A certificate is valid from this long before its creation, for machines with slow clocks."""
LOCAL_HOSTS = ("localhost", "127.0.0.1", "::1")
"""Names in each agent's certificate, for HTTPS clients on its machine."""
PEM = serialization.Encoding.PEM


def create_authority(directory: Path, days: int) -> None:
    """Write `ca.pem` and `ca.key`."""
    path = directory / "ca.pem"
    if path.exists():
        raise ValueError(f"{path} exists: use another --directory")
    directory.mkdir(parents=True, exist_ok=True)
    key = _load_or_create_key(directory / "ca.key")
    # The names of two authorities differ, so that tls.ca can contain both during a change.
    identifier = x509.SubjectKeyIdentifier.from_public_key(key.public_key()).digest.hex()
    name = _subject(f"catalog authority {identifier}")
    usage = x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=True,
        crl_sign=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    builder = (
        _builder(name, key, datetime.now(UTC) + timedelta(days))
        .issuer_name(name)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage, critical=True)
    )
    _sign(builder, key, path, "the certificate authority")


def create_certificate(
    directory: Path, name: str, role: str, *, datacenter: str, hosts: tuple[str, ...], days: int
) -> None:
    """Write `NAME.key`, and `NAME.pem` signed by the certificate authority in the directory."""
    if not (directory / "ca.key").exists():
        raise ValueError(
            f"{directory.resolve()} has no ca.key: name the authority's --directory, or create an "
            f"authority with `catalog tls create ca`"
        )
    signer = _load_or_create_key(directory / "ca.key")
    authority = x509.load_pem_x509_certificate((directory / "ca.pem").read_bytes())
    if authority.public_key() != signer.public_key():
        raise ValueError(f"ca.key in {directory} is not the key of the first certificate in ca.pem")
    certified = role_name(role, datacenter)
    hosts = (*hosts, *(() if role == "user" else LOCAL_HOSTS))
    names = [x509.DNSName(name), x509.DNSName(certified), *map(_subject_alt_name, hosts)]
    purposes = [ExtendedKeyUsageOID.CLIENT_AUTH]
    if role != "user":
        purposes.append(ExtendedKeyUsageOID.SERVER_AUTH)
    end = min(datetime.now(UTC) + timedelta(days), authority.not_valid_after_utc)
    builder = (
        _builder(_subject(name), _load_or_create_key(directory / f"{name}.key"), end)
        .issuer_name(authority.subject)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
    )
    _sign(builder, signer, directory / f"{name}.pem", f"{name} as {certified}")


def _load_or_create_key(path: Path) -> ec.EllipticCurvePrivateKey:
    """Return the key in a file, or create it. So a renewal replaces one file, which is atomic."""
    if path.exists():
        found = serialization.load_pem_private_key(path.read_bytes(), password=None)
        if not isinstance(found, ec.EllipticCurvePrivateKey):
            raise ValueError(f"{path} is not an elliptic curve key, as this command creates them")
        return found
    key = ec.generate_private_key(ec.SECP256R1())
    data = key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    write_durably(path, data, mode=0o600, shared=True)
    say(f"{path}: a new private key; keep it secret")
    return key


def _subject(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _subject_alt_name(text: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(text))
    except ValueError:
        return x509.DNSName(text)


def _builder(
    subject: x509.Name, key: ec.EllipticCurvePrivateKey, end: datetime
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime.now(UTC) - CLOCK_SKEW)
        .not_valid_after(end)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _sign(
    builder: x509.CertificateBuilder, signer: ec.EllipticCurvePrivateKey, path: Path, what: str
) -> None:
    identifier = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key())
    certificate = builder.add_extension(identifier, critical=False).sign(signer, hashes.SHA256())
    write_durably(path, certificate.public_bytes(PEM), shared=True)
    say(f"{path}: {what}, valid until {certificate.not_valid_after_utc:%Y-%m-%d %H:%M:%S} UTC")
