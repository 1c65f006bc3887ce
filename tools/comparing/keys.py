"""Nkeys that sign JWTs. Their secrets follow from their names, so they are good for tests only."""

import base64
import binascii
import hashlib
import json
import time

from moving.servers import Document

# Ed25519, which the standard library lacks.
Point = tuple[int, int]
PRIME = 2**255 - 19
ORDER = 2**252 + 27742317777372353535851937790883648493
CURVE = -121665 * pow(121666, -1, PRIME) % PRIME
BASE = (0x216936D3CD6E53FEC0A4E231FDD6DC5C692CC7609525A7B2C9562D608F25D51A, 4 * pow(5, -1, PRIME) % PRIME)


class Key:
    def __init__(self, kind: str, name: str) -> None:
        """`kind`: operator, account or user."""
        self.kind, self.name, self.secret = kind, name, scalar(name.encode())
        self.point = times_base(self.secret)
        raw = bytes([(ord(kind[0]) - ord("a")) << 3]) + self.point
        self.public = base64.b32encode(raw + binascii.crc_hqx(raw, 0).to_bytes(2, "little")).decode()

    def issue(self, subject: "Key", claims: Document) -> str:
        about = {"jti": str(time.time_ns()), "iat": int(time.time()), "iss": self.public, "sub": subject.public}
        body = about | {"name": subject.name, "nats": claims | {"type": subject.kind, "version": 2}}
        text = b".".join(encode(json.dumps(part).encode()) for part in ({"typ": "JWT", "alg": "ed25519-nkey"}, body))
        return (text + b"." + encode(self.sign(text))).decode()

    def sign(self, text: bytes) -> bytes:
        nonce = scalar(self.name.encode() + text)
        point = times_base(nonce)
        return point + ((nonce + scalar(point + self.point + text) * self.secret) % ORDER).to_bytes(32, "little")


def encode(part: bytes) -> bytes:
    return base64.urlsafe_b64encode(part).rstrip(b"=")


def scalar(text: bytes) -> int:
    return int.from_bytes(hashlib.sha512(text).digest(), "little") % ORDER


def times_base(factor: int) -> bytes:
    point = (0, 1)
    for bit in f"{factor:b}":
        point = add(point, point)
        if bit == "1":
            point = add(point, BASE)
    return (point[1] | (point[0] & 1) << 255).to_bytes(32, "little")


def add(first: Point, second: Point) -> Point:
    (x, y), (u, v) = first, second
    cross = CURVE * x * y * u * v % PRIME
    inverse = pow(1 - cross * cross, -1, PRIME)
    return (x * v + y * u) * (1 - cross) * inverse % PRIME, (y * v + x * u) * (1 + cross) * inverse % PRIME
