"""The rollback report. `tests/live/test_upgrade_rollback.py` checks it against real releases."""

import json

from dynamo.api.maintenance import RollbackObstacle
from dynamo.features.rollback.messages import ObstaclesRead, ObstaclesReply
from dynamo.text.releases import OLDEST_RELEASE
from tests.support.cluster import API_PORT
from tests.support.s3 import S3Cluster


def read_report(s3):
    answer = s3.ask("GET", "/v1/rollback", port=API_PORT)
    assert answer.status == 200, answer.body
    return json.loads(answer.body)


def make_n2_reply(s3, reply):
    async def handle(request):
        return reply

    s3.cluster.nodes["n2"].kernel.replica.local.handlers[ObstaclesRead] = handle


def test_every_member_reports_one_permanent_obstacle():
    report = read_report(S3Cluster())
    (obstacle,) = report.pop("obstacles")
    assert report == {"oldest_release": OLDEST_RELEASE, "unchecked": {}, "notes": []}
    assert OLDEST_RELEASE in obstacle.pop("reason")
    assert obstacle == {
        "code": "store_format",
        "needs": OLDEST_RELEASE,
        "remedy": "",
        "nodes": ["n1", "n2", "n3"],
    }


def test_the_newest_needed_release_counts_and_unreachable_ones_are_left_out():
    s3 = S3Cluster()
    obstacles = [RollbackObstacle("code", needs, "A reason.") for needs in ("0.13.0", "10.1.0")]
    make_n2_reply(s3, ObstaclesReply(obstacles))
    report = read_report(s3)
    assert report["oldest_release"] == "10.1.0"
    assert [(each["needs"], each["nodes"]) for each in report["obstacles"]] == [
        ("10.1.0", ["n2"]),
        (OLDEST_RELEASE, ["n1", "n3"]),
    ]


def test_an_unchecked_member_makes_the_release_unknown():
    s3 = S3Cluster()
    make_n2_reply(s3, ObstaclesReply([], "cannot read its configuration"))
    s3.cluster.nodes["n3"].kill()
    report = read_report(s3)
    assert report["oldest_release"] is None
    assert report["unchecked"] == {"n2": "cannot read its configuration", "n3": "did not respond"}
    assert report["obstacles"][0]["nodes"] == ["n1"]
