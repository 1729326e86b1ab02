"""Uploads in several parts.

An upload that is not complete lives in companions of its object
(`dynamo.kernel.ring.ring.position`), which no listing shows:

    KEY \\0 part/UPLOAD/NUMBER     the content of a part, always in chunks
    KEY \\0 list/UPLOAD            the list of the parts, while the upload is being completed
    \\0 upload/KEY \\0 UPLOAD       the upload itself, with the headers to store

The parts lie on the nodes that will own the object. Completing the upload writes one record that
names the chunks of all parts, so no content moves. The id of an upload begins with its time.
"""
