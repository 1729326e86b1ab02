"""The I/O-free part of the routes for `dynamo apply`."""
