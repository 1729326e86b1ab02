"""The values of `dynamo.timeouts` in the notation of nginx and HAProxy, for their templates."""

from dynamo import timeouts

_SECONDS = {
    "connect_s": timeouts.BALANCER_CONNECT_S,
    "check_s": timeouts.BALANCER_CHECK_S,
    "response_s": timeouts.BALANCER_RESPONSE_S,
    "two_responses_s": 2 * timeouts.BALANCER_RESPONSE_S,
    "upload_s": timeouts.BALANCER_UPLOAD_S,
    "backlog_s": timeouts.BALANCER_BACKLOG_S,
    "admin_s": timeouts.BALANCER_ADMIN_S,
    "idle_s": timeouts.BALANCER_IDLE_S,
    "silence_s": timeouts.SILENCE_S,
    "short_queue_s": timeouts.SHORT_QUEUE_S,
    "reader_s": timeouts.PROXIED_READER_S,
}

DURATIONS = {name: f"{seconds:.0f}s" for name, seconds in _SECONDS.items()}
