"""The API that programs call, in or outside an agent. Start reading at `api.py`."""
