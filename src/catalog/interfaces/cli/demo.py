"""`catalog demo`; see `catalog.interfaces.demo`."""

from __future__ import annotations

import argparse

from catalog.interfaces.demo import run as demo

__all__ = ["run"]


def run(options: argparse.Namespace) -> int:
    """Run the demo; return the exit status."""
    return demo.run(
        demo.Options(
            seconds=options.seconds,
            servers=options.servers,
            datacenters=options.datacenters,
            partition=options.partition,
            json=options.json,
            keep=options.keep,
            stay=options.stay,
        )
    )
