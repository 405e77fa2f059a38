"""Usage:
python3 -m replayer record GUEST_DIRECTORY...              writes each guest's streams, and prints their fewest bytes
python3 -m replayer source SOCKET GUEST_DIRECTORY...       a hypervisor that runs these guests
python3 -m replayer destination SOCKET GUEST_DIRECTORY...  one that can receive them
"""

from __future__ import annotations

import sys
from pathlib import Path

from .hypervisor import Hypervisor
from .recording import Recording, fewest_bytes


def main(arguments: list[str]) -> None:
    if arguments[:1] == ["record"]:
        recordings = [Recording(Path(directory)) for directory in arguments[1:]]
        for recording in recordings:
            recording.write()
        print(fewest_bytes(recordings))
    elif len(arguments) > 2 and arguments[0] in ("source", "destination"):
        recordings = [Recording(Path(directory)) for directory in arguments[2:]]
        Hypervisor(recordings, is_source=arguments[0] == "source").serve(arguments[1])
    else:
        sys.exit(__doc__)


main(sys.argv[1:])
