"""The one reader for what people type, so that settings, options and bodies take it alike.

    quantities   numbers, sizes, rates, lengths of time, true and false
    timestamps   points in time
    values       the same inside a document, by the types of its fields
    decoding     the encodings in which editors and shells save a file, and JSON
    pem          files with certificates and private keys
    credentials  our own access keys and tokens
    keys         the access keys of other stores
    urls         the URLs of servers that a node calls

Each reader raises `ValueError` for what it cannot read. Its text goes on where the caller has named
the field and the value: "is no size; write it like 500MB or 1.5TiB".

`phrases` goes the other way: it writes numbers, times and names for people.
"""
