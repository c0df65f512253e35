"""Lets threads and asyncio tasks call code that runs on trio, in a thread of its own.

    thread or asyncio task -> callers -> portal -> the thread that runs trio

All calls that were made since the trio thread last took calls are passed to it together, and their
results return together. So a batch costs one wake-up of each thread, however many calls it
contains.

The thread starts when the first context manager is opened and ends with the last one. Everything
that a process opens shares it, whichever package it comes from. However the thread ends, all
callers get a result or an error. `docs/contributing/design.md` explains why this is a thread, and
not trio's guest mode.
"""
