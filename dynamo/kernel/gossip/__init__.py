"""Gossip over UDP, by which members find each other and detect failures.

swim/machine      the protocol, without I/O; start here
swim/settings     all its timings
swim/suspicion    the time after which a suspect is declared dead
datagram_codec    the bytes of a datagram, and their encryption
seeds             the addresses behind the host names of seeds
udp               the socket and the timer that run the machine
"""
