"""How a call gets to one node and back. Retries and the choice of the node are left to `_nodes`.

A transport sends an `Exchange`, which is one request with its response. The default transports speak HTTP/1.1 on sockets of their
own. With a caller's transport or proxy, requests go through httpx. Checks and keys wait in a queue first, to be sent in batches.
"""
