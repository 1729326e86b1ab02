"""Combinations of Twisted's reactor interfaces, for static checks."""

from twisted.internet.interfaces import (
    IReactorCore,
    IReactorFDSet,
    IReactorFromThreads,
    IReactorPluggableNameResolver,
    IReactorProcess,
    IReactorSocket,
    IReactorTCP,
    IReactorThreads,
    IReactorTime,
    IReactorUDP,
)


class INodeReactor(
    IReactorTime, IReactorTCP, IReactorUDP, IReactorFromThreads, IReactorPluggableNameResolver
):
    """The interfaces that both Twisted's reactor and the simulator's provide."""


class IDescriptorReactor(IReactorTime, IReactorFDSet):
    """A reactor that runs timers and watches file descriptors."""


class IRealReactor(
    INodeReactor, IDescriptorReactor, IReactorCore, IReactorProcess, IReactorSocket, IReactorThreads
):
    """Twisted's reactor on a POSIX system."""
