"""Static website hosting, with index documents, error documents and redirects.

rules           the stored configuration and redirect rules
hosts           distinguishes website requests from S3 requests
server          serves website requests
s3_operations   `?website`
"""
