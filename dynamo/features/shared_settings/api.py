"""The route `/v1/cluster/settings`."""

import attrs

from dynamo.api import maintenance as api
from dynamo.config.shared_settings import is_confidential, settings_for_new_node
from dynamo.features.shared_settings.exchange import SettingsExchange
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.rest.serving import serve


@attrs.define(eq=False, repr=False)
class SharedSettingsApi:
    exchange: SettingsExchange

    app = ApiRoutes()

    @serve(app, api.get_shared_settings)
    @describe("Cluster", balancing="repeat")
    def get_shared_settings(self, request: Request) -> api.SharedSettings:
        exchange = self.exchange
        settings = settings_for_new_node(exchange.reporter.config)
        values = {key: value for key, value in settings.values.items() if not is_confidential(key)}
        if any(report.get("access") == "keys" for report in exchange.collect_values().values()):
            values["access"] = "keys"
        withheld_keys = [*filter(is_confidential, settings.values), *settings.files]
        return api.SharedSettings(values, withheld_keys)
