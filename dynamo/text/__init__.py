"""Parsers for user input, shared by settings, command-line options and request bodies.

    quantities   numbers, sizes, rates, durations and booleans
    timestamps   points in time
    values       quantities within a document, by field type
    decoding     text encodings and JSON
    pem          certificates and private keys
    credentials  common mistakes in access keys and tokens
    keys         access key formats
    releases     release numbers
    urls         webhook and mirror URLs

Parsers raise `ValueError` with a message that continues after the field and value, such as "is not
a size; write it like 500MB or 1.5TiB". `phrases` and `json_text` format values for output,
`commands` for a shell, and `systemd` for unit files. `redaction` hides secrets, and `shortening`
limits the length of messages.
"""
