"""Where the cluster is, and the credentials for it."""

import ipaddress
import os
import re
import ssl
from collections.abc import Sequence
from functools import lru_cache

from .errors import InvalidArgumentError
from .limits import URL_DEFAULT

type CertificateAuthority = str | os.PathLike[str] | bytes

ADDRESS = re.compile(r"([\w.-]+|\[[0-9a-fA-F:.]+\]):(\d{1,5})", re.ASCII)
_SEED = re.compile(rf"(?:(https?)://)?({ADDRESS.pattern})/*", re.ASCII)


class Settings:
    """The checked arguments of a client. Unlike connections, they stay valid in another event loop or process."""

    def __init__(
        self,
        seeds: str | Sequence[str] | None,
        token: str | None,
        ca: CertificateAuthority | None,
        partitions: int | None,
        requests_per_node_max: int,
    ) -> None:
        if seeds is None:
            seeds = os.environ.get("CK_URL") or URL_DEFAULT
            token = token or os.environ.get("CK_TOKEN") or None
            ca = ca or os.environ.get("CK_CA") or None
        if requests_per_node_max < 1:
            raise InvalidArgumentError(f"`requests_per_node_max` is {requests_per_node_max}; use at least 1")
        scheme, self.seeds = _parse_seeds(seeds.split(",") if isinstance(seeds, str) else seeds)
        self.scheme = scheme or ("http" if token is None and ca is None else "https")
        self.tls = _tls_context(ca, is_used=self.scheme == "https")
        self.partitions = partitions
        self.requests_per_node_max = requests_per_node_max
        self.authorization: dict[str, str] = {}
        self.is_confidential = False  # there is a token, or a node has said that the cluster is secure
        if token is not None:
            self.set_token(token)

    def set_token(self, token: str) -> None:
        if not re.fullmatch(r"[!-~]+", token.strip()):
            raise InvalidArgumentError("the token is empty or has invalid characters; copy it again")
        self.is_confidential = True
        self.authorization = {"authorization": f"Bearer {token.strip()}"}

    def may_ask(self, address: str) -> bool:
        """Returns False if a request could carry a token or the data of a secure cluster over a network without TLS."""
        return self.scheme == "https" or not self.is_confidential or is_loopback(address)


@lru_cache
def is_loopback(address: str) -> bool:
    host = match[1] if (match := ADDRESS.fullmatch(address)) else ""
    try:
        return host == "localhost" or ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return False


def _parse_seeds(seeds: Sequence[str]) -> tuple[str | None, list[str]]:
    """Returns the scheme, if any seed has one, and the addresses."""
    if not seeds:
        raise InvalidArgumentError("no seeds; pass the public address of at least one node")
    schemes, addresses = set(), []
    for seed in seeds:
        match = _SEED.fullmatch(seed.strip())
        if not match or int(match[4]) > 0xFFFF:
            # The seed isn't shown, because it may contain a password.
            raise InvalidArgumentError("invalid seed; use the address of a node with its port, as in 10.0.0.1:8080")
        schemes.add(match[1])
        addresses.append(match[2])
    schemes.discard(None)
    if len(schemes) > 1:
        raise InvalidArgumentError("some seeds have http:// and some https://; use one of the two")
    return next(iter(schemes), None), addresses


def _tls_context(ca: CertificateAuthority | None, *, is_used: bool) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        if isinstance(ca, bytes):
            context.load_verify_locations(cadata=ca.decode("ascii", "ignore"))
        elif ca is not None:
            context.load_verify_locations(cafile=ca)
        elif is_used:
            context.load_default_certs()
    except (OSError, ValueError) as error:
        advice = "pass the output of `clusterkit ca show` as bytes, or the path of a file with it"
        raise InvalidArgumentError(f"could not load the CA ({error}); {advice}") from error
    return context
