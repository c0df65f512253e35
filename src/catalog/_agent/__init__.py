"""What runs in an agent: its components and their startup. Start reading at `running.py`."""
