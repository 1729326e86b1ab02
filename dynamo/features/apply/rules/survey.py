"""What the command and the routes under `/v1/apply` agree on."""

CHECK_BYTES_MAX = 8 * 1024 * 1024
"""The size limit of the steps that a node checks together."""
