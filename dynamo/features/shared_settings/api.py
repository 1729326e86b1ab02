"""The route `/v1/cluster/settings`."""

from typing import Any

import attrs
import msgspec

from dynamo.config.shared_settings import is_confidential, settings_for_new_node
from dynamo.features.shared_settings.exchange import SettingsExchange
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.rest.parameters import NO_PARAMETERS, read_query


class _SharedSettings(msgspec.Struct):
    """The shared settings of this node that differ from their defaults."""

    values: dict[str, Any]
    """By dotted name. `access` is `keys` if any member requires keys."""

    withheld: list[str]
    """The names of the settings that contain secrets, or refer to files."""


@attrs.define(eq=False, repr=False)
class SharedSettingsApi:
    exchange: SettingsExchange

    app = ApiRoutes()

    @app.route("/v1/cluster/settings", methods=["GET"])
    @describe("Cluster", balancing="repeat", responses={200: _SharedSettings})
    def get_shared_settings(self, request: Request) -> HttpResponse:
        """Get the settings that a new node needs, without secrets."""
        read_query(request, NO_PARAMETERS)
        exchange = self.exchange
        settings = settings_for_new_node(exchange.reporter.config)
        values = {key: value for key, value in settings.values.items() if not is_confidential(key)}
        if any(report.get("access") == "keys" for report in exchange.collect_values().values()):
            values["access"] = "keys"
        withheld_keys = [*filter(is_confidential, settings.values), *settings.files]
        return json_response(_SharedSettings(values, withheld_keys))
