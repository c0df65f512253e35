"""`catalog demo` runs a cluster of real processes under load, and kills some of them.

`story` is the scenario for one data centre, and `wan_story` the one for several. `processes`
manages child processes, and `cluster` the agents. `load` writes keys and records which were
acknowledged. `provider` and `consumer` are processes that offer and use a service. `relay`
simulates the WAN, and `display` shows the progress. This module imports nothing, so that child
processes start quickly.
"""
