"""The client of `tests.systems.kubernetes`. It runs in a pod, so that it can use the Service.

    write URL         write new keys until standard input closes; print the acknowledged ones
    fill URL COUNT    write this many keys in parallel; print the acknowledged ones
    check URL         read the keys on standard input; print those that are lost
    get URL           copy a response to standard output

Each key's value is the key itself. Lists of keys are in JSON.
"""

from __future__ import annotations

import json
import select
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from itertools import pairwise
from urllib.error import HTTPError
from urllib.request import Request, urlopen
from uuid import uuid4

THREADS = 8
READ_ATTEMPTS = 30


def put(url: str) -> str | None:
    """Write a new key, and return it if the write was acknowledged."""
    key = uuid4().hex
    try:
        with urlopen(Request(f"{url}/{key}", key.encode(), method="PUT"), timeout=3):
            return key
    except (OSError, HTTPException):
        return None


def is_stored(url: str, key: str) -> bool:
    for _ in range(READ_ATTEMPTS):
        try:
            with urlopen(f"{url}/{key}?raw&consistent", timeout=5) as response:
                return bool(response.read() == key.encode())
        except (OSError, HTTPException) as error:
            if isinstance(error, HTTPError) and error.code == 404:
                return False
            time.sleep(1)
    raise TimeoutError(f"{url} does not answer reads")


def write(url: str) -> None:
    keys, times = [], [time.monotonic()]
    print("writing", flush=True)
    while not select.select([sys.stdin], [], [], 0.1)[0]:
        if key := put(url):
            keys.append(key)
            times.append(time.monotonic())
    pause = max(after - before for before, after in pairwise([*times, time.monotonic()]))
    print(json.dumps({"keys": keys, "pause": pause}))


def main() -> None:
    with ThreadPoolExecutor(THREADS) as pool:
        match sys.argv[1:]:
            case "write", url:
                write(url)
            case "fill", url, count:
                print(json.dumps([key for key in pool.map(put, [url] * int(count)) if key]))
            case "check", url:
                keys = json.load(sys.stdin)
                stored = pool.map(is_stored, [url] * len(keys), keys)
                print(json.dumps([key for key, ok in zip(keys, stored, strict=True) if not ok]))
            case "get", url:
                with urlopen(url, timeout=60) as response:
                    sys.stdout.buffer.write(response.read())


if __name__ == "__main__":
    main()
