"""The bytes of one saved guest's migration: the first pass through its disk, and then its memory."""

from __future__ import annotations

import hashlib
import itertools
import json
import struct
import subprocess
import tempfile
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

PAGE = 4096
WRITE_BYTES = 1 << 20


@dataclass(frozen=True)
class Recording:
    """A directory of tests/fleet/install, with the guest's disk and libvirt's save file."""

    directory: Path

    @property
    def uuid(self) -> str:
        return str(uuid.uuid5(uuid.NAMESPACE_OID, self.directory.name))

    @property
    def image(self) -> Path:
        return self.directory / "disk.raw"

    @property
    def disk_stream(self) -> Path:
        return self.directory / "disk.stream"

    @property
    def memory_stream(self) -> Path:
        return self.directory / "memory.stream"

    @property
    def size(self) -> int:
        return self.disk_stream.stat().st_size + self.memory_stream.stat().st_size

    def write(self) -> None:
        saved = (self.directory / "state").read_bytes()
        self.memory_stream.write_bytes(saved[saved.index(b"QEVM") :])
        with self.disk_stream.open("wb") as stream:
            stream.write(_message(None))
            for offset, data in self._writes():
                stream.write(_message({"Pages": [0, offset, len(data)]}) + data)

    def pages(self) -> Iterator[bytes]:
        for _, data in self._writes():
            yield from (data[at : at + PAGE] for at in range(0, len(data), PAGE))
        yield from _memory_pages(self.memory_stream.read_bytes())

    def _writes(self) -> Iterator[tuple[int, bytes]]:
        with self.image.open("rb") as image:
            for offset in itertools.count(0, WRITE_BYTES):
                data = image.read(WRITE_BYTES)
                if not data:
                    return
                if data != bytes(len(data)):
                    yield offset, data


def _message(body: object) -> bytes:
    text = json.dumps({"Ok": body}, separators=(",", ":")).encode()
    return struct.pack(">I", len(text)) + text


def _memory_pages(stream: bytes) -> Iterator[bytes]:
    """Follows the RAM records of QEMU's migration/ram.c, and skips whatever lies between them."""
    zero, data, same_block = 0x02, 0x08, 0x20
    at = stream.index(b"\x06pc.ram", stream.index(b"\x06pc.ram") + 1) - 8
    while at + 8 < len(stream):
        word = int.from_bytes(stream[at : at + 8], "big")
        kind = word % PAGE & ~same_block
        if kind not in (zero, data) or word >> 40:
            at += 1
            continue
        at += 8 if word & same_block else 9 + stream[at + 8]
        if kind == data:
            yield stream[at : at + PAGE]
        at += PAGE if kind == data else 1


def fewest_bytes(recordings: list[Recording]) -> int:
    """Each distinct page once, as one stream of zstd at level 3."""
    seen: set[bytes] = set()
    with tempfile.TemporaryFile() as distinct:
        for page in itertools.chain.from_iterable(recording.pages() for recording in recordings):
            digest = hashlib.blake2b(page, digest_size=16).digest()
            if digest not in seen:
                seen.add(digest)
                distinct.write(page)
        distinct.seek(0)
        return len(subprocess.run(["zstd", "-3", "-c"], stdin=distinct, stdout=subprocess.PIPE, check=True).stdout)
