"""The last module that the fork server of `tests.support.fork_server` imports.

It does once what each node would do again at its start. It reads the files of the console, and
imports all plugins of twistd.

Each node looks once at all objects that it has, to free what nobody uses. The objects that it got
from the fork server need not be looked at again.
"""

from __future__ import annotations

import gc

from twisted.application.service import IServiceMaker
from twisted.plugin import getPlugins

from dynamo.features.console.api import load_files

load_files()
list(getPlugins(IServiceMaker))

gc.collect()
gc.freeze()
