"""One server for all worker processes of a machine, in a process of its own.

There it does not share the interpreter's lock with the application. `serve_and_connect` and
replicated SQLite both use this package.

The worker that gets a lock file in the server's directory starts the process, and passes the lock
on to it. The other workers *attach* themselves through a Unix socket in that directory.

- The server runs while a worker is attached, so it outlives a recycled worker. The last worker
  waits until the server has saved its state.
- A worker with other code or settings only waits for the server's end. So after a reload the old
  server ends with the last old worker, and a new worker starts the next one.
- The oldest attached worker gets the server's log records, and its error.

`plan` says what to run, `worker` and `server` are the two sides, and `link` connects them.
"""
