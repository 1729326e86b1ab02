"""The logic of a migration that needs no I/O.

routes         the routes that the command calls
protocol       the requests and responses between the command and a node
state          what a bucket records about its source, and which source may continue
entries        reads the source's listings and headers
policies       converts MinIO's bucket policies, and finds the buckets that a key reaches
"""
