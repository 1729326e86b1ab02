"""The formats of messages between nodes, of rows on disk, and of tokens for clients.

Batches, datagrams, rows and context tokens begin with a format byte, so that later versions can
recognise them.
"""
