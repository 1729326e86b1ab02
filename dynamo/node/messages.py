"""The table of all features' peer messages."""

from dynamo.features.access import messages as access
from dynamo.features.aside import messages as aside
from dynamo.features.audit import messages as audit
from dynamo.features.conditional_writes import messages as conditions
from dynamo.features.deliveries import messages as deliveries
from dynamo.features.disks import messages as disks
from dynamo.features.erasure_coding import messages as codes
from dynamo.features.feed import messages as feed
from dynamo.features.key_usage import messages as key_usage
from dynamo.features.multicore import messages as multicore
from dynamo.features.rebuild import messages as rebuild
from dynamo.features.rollback import messages as rollback
from dynamo.features.scrub import messages as scrub
from dynamo.features.secret_rotation import messages as secret_rotation
from dynamo.features.shared_settings import messages as shared_settings
from dynamo.features.trace import messages as trace
from dynamo.features.usage import messages as usage
from dynamo.kernel.peers.message_table import MessageDecoderTable
from dynamo.ops.health import messages as health

PEER_MESSAGES = MessageDecoderTable(
    access.MESSAGES,
    aside.MESSAGES,
    audit.MESSAGES,
    codes.MESSAGES,
    conditions.MESSAGES,
    deliveries.MESSAGES,
    disks.MESSAGES,
    feed.MESSAGES,
    health.MESSAGES,
    key_usage.MESSAGES,
    multicore.MESSAGES,
    rebuild.MESSAGES,
    rollback.MESSAGES,
    scrub.MESSAGES,
    secret_rotation.MESSAGES,
    shared_settings.MESSAGES,
    trace.MESSAGES,
    usage.MESSAGES,
)
