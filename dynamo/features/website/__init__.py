"""Buckets that are web sites, with index pages, an error page and redirects.

rules           the stored form of a site, and where it sends a visitor
hosts           tells a visit from a request of an S3 client
server          answers a visit
s3_operations   `?website`
"""
