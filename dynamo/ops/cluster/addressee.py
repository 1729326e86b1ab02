"""Keeps a load balancer from delivering a request for one node to another."""

from urllib.parse import unquote

from dynamo.errors import OperationRefused
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, documented
from dynamo.kernel.hosts import host_of

NODE_HEADER: ParameterTypes = {
    "Dynamo-Node": documented(str, "The node that is meant, percent-encoded. Any other refuses.")
}

OTHER_NODE = OperationRefused("other_node", "`Dynamo-Node` names another node.")


def require_addressee(request: Request, member: str) -> None:
    """Raise `OperationRefused` if a request names another node than the host of `member`."""
    host = host_of(member)
    if (name := request.header(b"dynamo-node")) and unquote(name) != host:
        raise OperationRefused(
            OTHER_NODE.code, f"This is {host}. Send the request to {unquote(name)} itself."
        )
