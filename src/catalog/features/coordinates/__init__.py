"""Network coordinates of nodes, which predict round trip times."""
