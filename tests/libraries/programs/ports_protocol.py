"""What the programs in Python for `test_ports.py` share. That file describes the variables and the lines."""

import os
import sys

MODE = os.environ["MODE"]
CLIENT = os.environ["CLIENT"]
DATABASE = int(os.environ["DATABASE"])
MASTER_NAME = os.environ["MASTER_NAME"]
ADDRESSES = [(host, int(port)) for host, port in (each.split(":") for each in os.environ["ADDRESSES"].split(","))]
VALUES = {f"{CLIENT}:{number}": f"value {number}" for number in range(20)}
PAIR = [f"{{{CLIENT}}}:a", f"{{{CLIENT}}}:b"] if MODE == "shard" else [f"{CLIENT}:a", f"{CLIENT}:b"]
"""Two keys for one transaction or script."""
SUM = "return redis.call('GET', KEYS[1]) + redis.call('GET', KEYS[2])"
ECHO_S = 2


def serve(*steps):
    """Answer each line with the function that its first word names."""
    by_name = {step.__name__: step for step in steps}
    print("ready", flush=True)
    for line in sys.stdin:
        name, *arguments = line.split()
        try:
            reply = by_name[name](*arguments) or "ok"
        except Exception as error:
            reply = f"failed: {error!r}"
        print(reply, flush=True)
