"""Lets threads and asyncio tasks call code that runs on trio, in a thread of its own.

    thread or asyncio task -> callers -> portal -> the thread that runs trio

All calls that were made since the trio thread last looked cross together, and so do the results on
their way back: there is one wake-up for a batch, however many calls it contains.

The thread starts when the first context manager is opened and ends with the last one. Everything
that a process opens shares it, whichever package it comes from. However the thread ends, all
callers get a result or an error. `docs/contributing/design.md` explains why this is a thread, and
not trio's guest mode.
"""
