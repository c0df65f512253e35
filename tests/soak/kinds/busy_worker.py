"""An application for `quorum serve ... --` that is always busy.

The web workers are a service of their own, so that the steps can take a server away from them.
"""

import ctypes

from quorum.blocking import connect

if __name__ == "__main__":
    with connect() as shop:
        shop.is_ready()
        while True:
            ctypes.PyDLL(None).usleep(50_000)  # It keeps the interpreter's lock, but needs no core.
