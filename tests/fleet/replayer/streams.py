"""Both ends of a replayed migration's connections."""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable
from pathlib import Path

from .recording import Recording

CHUNK_BYTES = 1 << 20
GREETING = b"NBDMAGICIHAVEOPT\0\3"
ARRIVED = b"!"
READER_HANDSHAKE = b"\0\0\0\3IHAVEOPT\0\0\0\1\0\0\0\0"
MEMORY_MAGIC = b"QEVM"
NBD_REQUEST = struct.Struct(">IHHQQI")
NBD_REPLY_MAGIC = 0x67446698


def send(connection: socket.socket, stream: Path, report: Callable[[int], None]) -> None:
    """Returns once the stream has arrived. `report` gets the size of each chunk before it is sent."""
    size = stream.stat().st_size
    with stream.open("rb") as file:
        for offset in range(0, size, CHUNK_BYTES):
            report(min(CHUNK_BYTES, size - offset))
            connection.sendfile(file, offset, CHUNK_BYTES)
    if _read(connection, len(ARRIVED)) != ARRIVED:
        raise ConnectionError("the destination has not confirmed the stream")


def serve(connection: socket.socket, recording: Recording, memory_arrived: Callable[[], None]) -> None:
    """Takes the disk or the memory."""
    with connection:
        start = _read(connection, len(MEMORY_MAGIC))
        is_memory = start == MEMORY_MAGIC
        _compare(connection, start, recording.memory_stream if is_memory else recording.disk_stream)
        if is_memory:
            memory_arrived()
        connection.sendall(ARRIVED)
        # A disk's connection stays open until the switchover.
        connection.recv(1)


def _read(connection: socket.socket, length: int) -> bytes:
    return connection.recv(length, socket.MSG_WAITALL)


def _compare(connection: socket.socket, start: bytes, stream: Path) -> None:
    with stream.open("rb", buffering=0) as file:
        is_equal = file.read(len(start)) == start
        while is_equal and (expected := file.read(CHUNK_BYTES // 4)):
            is_equal = _read(connection, len(expected)) == expected
    if not is_equal:
        raise ConnectionError(f"what has arrived differs from {stream}")


def answer_reads(image: Path, connection: socket.socket) -> None:
    """Serves a carrier's reads of the disk."""
    connection.sendall(GREETING)
    _read(connection, len(READER_HANDSHAKE))
    connection.sendall(struct.pack(">QH", image.stat().st_size, 1))
    with connection, image.open("rb", buffering=0) as file, connection.makefile("rb") as requests:
        while request := requests.read(NBD_REQUEST.size):
            *_, cookie, offset, length = NBD_REQUEST.unpack(request)
            file.seek(offset)
            connection.sendall(struct.pack(">IIQ", NBD_REPLY_MAGIC, 0, cookie) + file.read(length))
