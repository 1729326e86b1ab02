"""Creates the access key and buckets listed in the `bootstrap` configuration section.

`service` creates them, and delays readiness until they exist. `secrets` compares the configured
secrets of two stores that meet.
"""
