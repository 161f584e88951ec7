"""A delay line: `delay.py TAP SECONDS` writes each frame that it reads from the tap device back, that much later."""

import fcntl
import os
import select
import struct
import sys
import time
from collections import deque

TUNSETIFF, TUNSETOFFLOAD = 0x400454CA, 0x400454D0
# IFF_TAP, IFF_NO_PI and IFF_VNET_HDR.
MODE = 0x0002 | 0x1000 | 0x4000
# Checksums and TCP segmentation stay offloaded, so one frame carries a whole GSO segment.
OFFLOADS = 0xF
MAX_FRAME_BYTES = 66_000
# Frames are handled in batches, because a wake-up costs more than a frame. Each waits half a tick twice, on average.
TICK = 0.0002

tap = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH22x", sys.argv[1].encode(), MODE))
fcntl.ioctl(tap, TUNSETOFFLOAD, OFFLOADS)
delay = float(sys.argv[2]) - TICK
# A wire does not wait for a processor.
os.nice(-20)
print("ready", flush=True)

frames: deque[tuple[float, bytes]] = deque()
while True:
    if frames:
        time.sleep(TICK)
    else:
        select.select([tap], [], [])
    now = time.monotonic()
    try:
        while True:
            frames.append((now + delay, os.read(tap, MAX_FRAME_BYTES)))
    except BlockingIOError:
        pass
    while frames and frames[0][0] <= now:
        os.write(tap, frames.popleft()[1])
