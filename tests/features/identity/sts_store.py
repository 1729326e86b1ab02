"""A cluster in one process that issues temporary credentials."""

import json
from urllib.parse import urlencode

from tests.features.access.policies import document
from tests.support.keyed_store import ROOT, Store

FORM = "application/x-www-form-urlencoded"


class StsStore(Store):
    def sts(self, token, action="AssumeRole", **parameters):
        body = urlencode({"Action": action, "Version": "2011-06-15", **parameters}).encode()
        return self.call(token, "POST /", body, content_type=FORM)

    def assume(self, *statements, parent=ROOT, **parameters):
        """Return new temporary credentials as ID.SECRET.TOKEN."""
        if statements:
            parameters["Policy"] = json.dumps(document(*statements))
        answer = self.sts(parent, **parameters)
        assert answer.status == 200, answer
        names = ("AccessKeyId", "SecretAccessKey", "SessionToken")
        return ".".join(answer.text(f"*/Credentials/{name}") for name in names)

    @property
    def features(self):
        return self.cluster.nodes["n1"].features

    def skip_time(self, seconds):
        """Advance the clock by which n1 checks credentials, without running its timers."""
        credentials = self.features.access.credentials
        clock = credentials.wall_clock
        credentials.wall_clock = lambda: clock() + seconds


def sts_error(answer):
    return answer.status, answer.text("Error/Code")
