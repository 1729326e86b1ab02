"""This cluster's own ports, which webhooks and mirrors must not connect to."""

from collections.abc import Iterator
from contextlib import suppress

import attrs

from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.settings import Address, Settings


@attrs.frozen
class OwnPorts:
    """Iterates over the currently known addresses of all members."""

    settings: Settings
    view: ClusterView

    def __iter__(self) -> Iterator[Address]:
        listen = self.settings.listen
        advertise = self.settings.advertise
        yield from filter(None, (listen.api, listen.cluster, listen.s3, listen.admin, advertise.s3))
        for member in self.view.members():
            for address_text in filter(None, (member.api, member.cluster, member.s3)):
                with suppress(ValueError):
                    address = Address.parse(address_text)
                    yield address
                    if address.host == advertise.cluster.host and listen.cluster.is_wildcard:
                        # The member runs on this machine, and may listen on all interfaces too.
                        yield address._replace(host=listen.cluster.host)
