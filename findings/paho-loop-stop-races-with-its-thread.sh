#!/usr/bin/env bash
# paho-mqtt 2.2.0: `disconnect()` followed by `loop_stop()` can raise `AttributeError`.
#
# After `disconnect()`, the network thread ends and clears the client's reference to it.
# `loop_stop()` checks that reference, and reads it again to join the thread. If the thread ends in
# between, the caller gets an error. That is rare, and we met it on a busy machine. This script
# chooses the order with a profile function, which only delays the caller.
# Observed with Python 3.11:
#   the thread ends before loop_stop: MQTT_ERR_INVAL
#   the thread ends during loop_stop: AttributeError: 'NoneType' object has no attribute 'join'
#
# The script fails if the output is another one.
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check --no-compile paho-mqtt==2.2.0

"$folder/venv/bin/python" - <<'PYTHON' | tee "$folder/output"
import socket
import sys
import threading

from paho.mqtt.client import CallbackAPIVersion, Client

CONNACK = bytes([0x20, 2, 0, 0])


def stop(when):
    connected, may_end = threading.Event(), threading.Event()
    client = Client(CallbackAPIVersion.VERSION2)
    client.on_connect = lambda *_: connected.set()
    client.on_disconnect = lambda *_: may_end.wait(10)
    broker = socket.create_server(("127.0.0.1", 0))
    client.connect(*broker.getsockname())
    client.loop_start()
    (thread,) = set(threading.enumerate()) - {threading.current_thread()}
    connection, _ = broker.accept()
    connection.recv(1024)
    connection.sendall(CONNACK)
    assert connected.wait(10)

    def let_thread_end():
        may_end.set()
        thread.join(10)

    def delay_inside_loop_stop(frame, event, _):
        if event == "call" and frame.f_back.f_code.co_name == "loop_stop":
            let_thread_end()

    client.disconnect()
    if when == "before":
        let_thread_end()
    sys.setprofile(delay_inside_loop_stop)
    try:
        return client.loop_stop().name
    except AttributeError as error:
        return f"AttributeError: {error}"
    finally:
        sys.setprofile(None)


for when in ("before", "during"):
    print(f"the thread ends {when} loop_stop: {stop(when)}")
PYTHON

if ! sed -n 's/^#   //p' "$0" | diff - "$folder/output"; then
    echo "The behaviour has changed." >&2
    exit 1
fi
