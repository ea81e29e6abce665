"""How a call gets to one node and back. Retries and the choice of the node are left to `_nodes`.

A wire carries an `Exchange`. The default wires speak HTTP/1.1 on sockets of their own, and a caller's transport or proxy gets a
wire through httpx. Checks pass a queue first, which gathers them into batches.
"""
