"""The limits and constants that the API states, and that other parts of a node enforce too."""

BUCKET_BYTES_MAX = 255
KEY_BYTES_MAX = 1024
CONTENT_TYPE_CHARS_MAX = 255
DOWNLOAD_NAME_CHARS_MAX = 255
SIZE_DIGITS_MAX = 18
PARTS_MAX = 10_000
REPLICAS_MAX = 1024
TIMEOUT_SECONDS_MAX = 3600.0
TOKEN_CHARS_MIN = 16
HOLD_MAX_S = 86400
EXCLUDED_NAMES_MAX = 5

NOTICES_MAX = 1000
"""The number of notices retained."""

REGION = "us-east-1"
"""The store's only region."""
