"""Answers a daemon as the embedded hypervisor does (node/embedded), as far as an evacuation without faults needs it.

A guest's disk counts as memory, because that driver knows no disks.
"""

from __future__ import annotations

import json
import socket
import sys
import threading
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from . import streams
from .recording import PAGE, Recording

MEMORY_BYTES = 64 << 30


@dataclass
class Guest:
    recording: Recording
    state: str
    is_migrating: bool = False
    sent: int = 0

    def look(self) -> dict[str, Any]:
        return {"state": self.state, "migrating": self.is_migrating}

    def describe(self) -> dict[str, Any]:
        recording = self.recording
        definition = {"uuid": recording.uuid, "name": recording.directory.name, "memory": recording.size // PAGE * PAGE}
        return {"definition": definition, **self.look()}

    def progress(self) -> dict[str, int]:
        total = self.recording.size
        return {"remaining": total - self.sent, "sent": self.sent, "total": total, "pass": 1, "throttle_percent": 0}


def _spawn(work: Callable[[], None]) -> None:
    threading.Thread(target=work, daemon=True).start()


def _accept_all(path: str, work: Callable[[socket.socket], None]) -> Callable[[], None]:
    """Listens at once. The result serves each connection in a thread."""
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(path)
    listener.listen()

    def accept() -> None:
        while True:
            _spawn(partial(work, listener.accept()[0]))

    return accept


class Hypervisor:
    def __init__(self, recordings: list[Recording], is_source: bool) -> None:
        self._guests = {it.uuid: Guest(it, "running" if is_source else "absent") for it in recordings}
        self._subscribers: list[socket.socket] = []
        self._publishing = threading.Lock()

    def serve(self, path: str) -> None:
        _accept_all(path, self._serve_client)()

    def _serve_client(self, client: socket.socket) -> None:
        with client, client.makefile("rb") as lines:
            for line in lines:
                request = json.loads(line)
                try:
                    reply = {"ok": self._answer(request)}
                except NotImplementedError as error:
                    print(error, file=sys.stderr, flush=True)
                    reply = {"error": {"kind": "refused", "reason": str(error)}}
                with self._publishing:
                    client.sendall(json.dumps(reply).encode() + b"\n")
                    if request["do"] == "subscribe":
                        self._subscribers.append(client)

    def _answer(self, request: dict[str, Any]) -> object:
        what = request["do"]
        if what == "capacity":
            return {"memory_total": MEMORY_BYTES, "memory_free": MEMORY_BYTES, "processors": 16}
        if what in ("list", "list_one"):
            return [it.describe() for it in self._guests.values() if it.state not in ("absent", "expected")]
        if what in ("subscribe", "set_max_downtime"):
            return None
        guest = self._guests[request["vm"]]
        if what == "look":
            return guest.look()
        if what == "progress":
            return guest.progress() if guest.is_migrating else None
        if what == "resume":
            self._change(guest, "running")
        elif what == "forget":
            self._change(guest, "absent")
        elif what == "expect_arrival":
            guest.state = "expected"
            _spawn(_accept_all(request["path"], partial(self._receive, guest)))
            _spawn(_accept_all(request["path"] + "0", partial(streams.answer_reads, guest.recording.image)))
        elif what == "migrate":
            guest.is_migrating = True
            _spawn(partial(self._send, guest, request["path"]))
        else:
            raise NotImplementedError(f"a replay cannot {what}")
        return None

    def _receive(self, guest: Guest, connection: socket.socket) -> None:
        if guest.state == "expected":
            guest.state = "incoming"
        streams.serve(connection, guest.recording, lambda: self._change(guest, "paused", "arrived"))

    def _send(self, guest: Guest, path: str) -> None:
        total = guest.recording.size

        def report(length: int) -> None:
            guest.sent += length
            if guest.sent == total:
                self._change(guest, "switching", "guest_paused")

        with socket.socket(socket.AF_UNIX) as disk, socket.socket(socket.AF_UNIX) as memory:
            for connection, stream in (disk, guest.recording.disk_stream), (memory, guest.recording.memory_stream):
                connection.connect(path)
                streams.send(connection, stream, report)
        guest.is_migrating = False
        self._change(guest, "moved_away", "source_gone", "job_ended")

    def _change(self, guest: Guest, state: str, *events: str) -> None:
        guest.state = state
        with self._publishing:
            for event in *events, "changed":
                for subscriber in self._subscribers:
                    subscriber.sendall(json.dumps({"event": event, "vm": guest.recording.uuid}).encode() + b"\n")
