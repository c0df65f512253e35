"""Lets threads and asyncio tasks call code that runs in a dedicated trio thread.

    thread or asyncio task -> callers -> portal -> the thread that runs trio

Queued calls are passed to the trio thread as a batch, and their results return as a batch. Each
thread therefore wakes once per batch, however many calls it contains.

The thread starts when the first context manager is opened and exits when the last one is closed.
Everything that a process opens shares it, whichever package it comes from. However the thread
exits, all callers get a result or an error. `docs/contributing/design.md` explains why this is a
thread rather than trio's guest mode.
"""
