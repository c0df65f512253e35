"""The second consumer of `tests.systems.kubernetes_web`. It prints a line for each call.

The tutorial's consumer sends GET, which the balancer repeats if a connection breaks. It never sends
a POST twice, so this program notices each request that a provider drops.
"""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

import httpx

from catalog_balancer import Balancers
from catalog_balancer.httpx import Transport


def post(http: httpx.Client) -> str:
    try:
        status = http.post("http://web/").status_code
    except Exception as error:  # noqa: BLE001 - every error is a failed call
        return f"failed: {error!r}"
    # The tutorial's provider accepts only GET, so its correct answer is "method not allowed".
    return "answered" if status == 405 else f"failed: status {status}"


def keep_posting(http: httpx.Client) -> None:
    while True:
        sys.stdout.write(f"{post(http)}\n")
        time.sleep(0.05)


if __name__ == "__main__":
    threads = int(sys.argv[1])
    with (
        httpx.Client(transport=Transport(Balancers())) as http,
        ThreadPoolExecutor(threads) as pool,
    ):
        for _ in range(threads):
            pool.submit(keep_posting, http)
