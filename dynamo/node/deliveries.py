"""Builds the deliveries of a node, and tells them which ports are the cluster's own."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial

from dynamo.config import Address, Config
from dynamo.features.deliveries.outbound import Outbound
from dynamo.features.deliveries.service import DeliveryService
from dynamo.features.feed.rules.changes import Feed
from dynamo.features.mirrors.service import Mirrors
from dynamo.features.webhooks.sending import Webhooks
from dynamo.kernel.assembly.parts import NodeParts
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.interfaces import ClusterView


def build_deliveries(parts: NodeParts, coordinator: Coordinator, feed: Feed) -> DeliveryService:
    """Return the deliveries. Register with the local replica the request that peers may send."""
    events = parts.config.events
    own_ports = partial(list_own_ports, parts.config, parts.view)
    outbound = Outbound(parts.reactor, own_ports, parts.config.proxies)
    service = DeliveryService(coordinator, feed, outbound, parts.wall_ms, events.keep_seconds)
    service.add_kind(Webhooks(events.webhooks, outbound, parts.wall_ms))
    service.add_kind(Mirrors(coordinator, outbound, events.keep_seconds))
    parts.local.handlers.update(service.handlers())
    return service


def list_own_ports(config: Config, view: ClusterView) -> Iterator[Address]:
    """Yield the addresses of all members, as far as this node knows them."""
    listen, advertise = config.listen, config.advertise
    yield from filter(None, (listen.api, listen.cluster, listen.s3, listen.admin, advertise.s3))
    for member in view.members():
        for text in filter(None, (member.api, member.cluster, member.s3)):
            with suppress(ValueError):
                address = Address.parse(text)
                yield address
                if address.host == advertise.cluster.host and listen.cluster.is_wildcard:
                    # The member runs on this machine, and may listen on all interfaces too.
                    yield address._replace(host=listen.cluster.host)
