"""Creates the access key and buckets listed in the `bootstrap` configuration section.

`service` creates them, and delays readiness until they exist.
"""
