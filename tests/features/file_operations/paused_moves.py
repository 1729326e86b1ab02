"""Stop a move at one of its steps, so that a second actor can get in between."""

from twisted.internet.defer import Deferred

from tests.support.cluster import API_PORT
from tests.support.keyed_store import request


def pause_once(monkeypatch, owner, name):
    """Make the next call wait. The returned list then has the Deferred that releases it."""
    function = getattr(owner, name)
    pauses = []

    async def paused(*arguments, **options):
        monkeypatch.setattr(owner, name, function)
        pauses.append(Deferred())
        await pauses[0]
        return await function(*arguments, **options)

    monkeypatch.setattr(owner, name, paused)
    return pauses


def begin_move(bucket, pauses, query=""):
    line = f"POST /v1/buckets/{bucket.name}/move/b{query}"
    move = request(bucket.token, line, {"bucket": bucket.name, "key": "a"}, idempotency_key="k")
    answers = bucket.store.begin_sending(move, port=API_PORT)
    bucket.store.cluster.until(lambda: pauses, "the move pauses")
    return answers
