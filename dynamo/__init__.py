"""A leaderless object store that accepts writes while nodes are down, after Dynamo (SOSP 2007).

If you are new to the code, start here. The words in *italics* are used everywhere else.

A client may send a **PUT** to any node, which is then the *entry node* of the request:

1. A hash of the bucket id and the key gives the key's *partition*. For each partition the *ring*
   ranks all nodes. The first N are the *owners* of its keys.
2. The entry node makes the *preference list*. It has the owners that are up, and a *fallback* for
   each owner that is down.
3. The new version gets a *dot*, a pair of actor and counter that no other version has. If the
   entry node is an owner, it takes a dot of its own, and stores the version before it sends it to
   others. A fallback does so only if the client sent a context. Any other entry node asks an owner
   to reserve a dot.
4. The entry node sends the record to all nodes on the list. It answers the client when W of them
   have the record on disk.
5. If an owner did not get the record, another node keeps a *hint* and delivers the record later.
   This is *hinted handoff*.

A client may send a **GET** to any node as well. The entry node asks R nodes of the preference list
and merges their records. The client gets every version that no other version replaces. If there are
several, they are *siblings*. The answer also carries a *context*, which says what the client has
seen. A write that sends the context back replaces exactly these versions.

The packages, from the lowest layer to the highest:

- `core`: data types, rules and state machines. They do no I/O and read neither clock nor random
  numbers, so a test can control everything that they see.
- `wire`: the binary form of messages between nodes and of stored values.
- `storage`: a node's disk. One thread commits many writes at once. A write is acknowledged only
  after its commit is synced. Large bodies are cut into chunks, which are files named by their
  digest.
- `asking`: the one way to ask several nodes, and to wait for enough answers.
- `replica`: one interface to the data of any node, whether it is this node or a peer.
- `cluster`: the members, found by gossip (SWIM with Lifeguard), and their agreement on the ring. If
  a node goes down, other nodes are asked in its place. It still owns its keys.
- `coordinator`: the entry node's part of every client request.
- `background`: work that no client waits for, such as hinted handoff, anti-entropy and moving data
  after a change of the ring.
- `feed` and `delivery`: the changes of a bucket, and sending them to webhooks and mirrors.
- `api`: HTTP for clients, operators and peers. It also serves the web pages in `console`.
- `config`: the configuration file.
- `node`: builds a node from all these parts. Clock, random numbers and network enter here.
- `process` and `host`: the process that runs a node, and the supervisor of several on one machine.
- `sim` and `demo`: a simulator that tests whole clusters, and a cluster to try out.
- `cli`: the command `dynamo`, which talks to nodes over HTTP.

docs/ARCHITECTURE.md follows one PUT and one GET through the files. docs/PROTOCOL.md describes the
messages between nodes.
"""

__version__ = "0.4.0"
