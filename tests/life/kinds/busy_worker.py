"""A worker of `serve_and_connect` that is always busy. It takes the options of `quorum serve`.

The web workers only connect, so that the steps can take a server away while they keep running.
"""

import ctypes
import logging
import signal
import sys
from argparse import ArgumentParser
from contextlib import suppress

from quorum.blocking import serve_and_connect
from quorum.loading import load_object


def end_at_crash(record: logging.LogRecord) -> bool:
    """End this program if its server has crashed, because a restart would hide that."""
    if getattr(record, "event", "") == "process_ended":
        signal.raise_signal(signal.SIGTERM)
    return True


def main() -> None:
    parser = ArgumentParser()
    parser.add_argument("--data-dir", dest="directory")
    for option in ("--name", "--members", "--listen", "--join"):
        parser.add_argument(option)
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    logging.getLogger("quorum").addFilter(end_at_crash)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    state, settings = load_object(sys.argv[1]), vars(parser.parse_args(sys.argv[2:]))
    with serve_and_connect(state, **settings), suppress(KeyboardInterrupt):
        while True:
            ctypes.PyDLL(None).usleep(50_000)  # It keeps the interpreter's lock, but needs no core.


if __name__ == "__main__":
    main()
