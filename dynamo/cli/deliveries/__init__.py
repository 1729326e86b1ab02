"""The status of webhooks and mirrors: `status_client` fetches it, and `status_table` prints it."""
