"""The server's end of the client protocol (`quorum._calls.protocol`). Start reading at `service`.

`service` dispatches each request. It uses the other modules:

    gate            authorizes writes and operators' requests
    administration  membership changes, transfers, upgrades and backups
    answers         streams the responses of a batch
    polls           the clients' watches
    sent_rows       the results that were last sent, so that later ones can be deltas
    time_slices     limits the time for clients' queries in one turn of the event loop
    service_health  tells clients whether this server can serve them
    work_reports    tells clients how long this server has worked
"""
