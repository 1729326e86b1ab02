"""The outbound HTTP client for webhooks and mirrors: treq with time and size limits."""
