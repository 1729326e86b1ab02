"""The rules for a change of bucket settings, which nodes and the CLI share.

request           the settings in a request to `/v1`
values            the settings in responses and audit entries
validation        the changes that are refused
warnings          all warnings, including `access_warnings` and `expiry_warnings`
"""
