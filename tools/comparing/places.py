"""Where a session runs: the configurations of the servers, and how clients get to JetStream.

Clients are on the first server, and JetStream is on the last one at least. `settings` are what a session reloads.
"""

import functools
from collections.abc import Callable
from dataclasses import dataclass, field

from moving.servers import Document

from .keys import Key

OPERATOR, SYSTEM, ACCOUNT = Key("operator", "O"), Key("account", "SYS"), Key("account", "APP")
UNLIMITED = dict.fromkeys(["subs", "data", "payload", "imports", "exports", "conn", "leaf"], -1)
OWNER, GUEST = {"user": "owner", "password": "word"}, {"user": "guest", "password": "word"}
BEARER = {"jwt": ACCOUNT.issue(Key("user", "owner"), UNLIMITED | {"bearer_token": True})}
LINK_PORTS = 6


def login(user: Document) -> Document:
    return {"user": user["user"], "pass": user["password"]}


@dataclass
class Place:
    configs: Callable[[list[str], Document], list[Document]]
    """From `LINK_PORTS` free addresses and the settings."""
    api: str = "$JS.API"
    client: Document = field(default_factory=lambda: login(OWNER))
    owner: Document = field(default_factory=lambda: login(OWNER))
    """Logs in to the account that has the streams."""
    stream: Document = field(default_factory=dict)
    """Defaults for each stream."""
    replicas: tuple[int, ...] = ()
    """What sessions choose from. If there are any, clients avoid the leader of their stream."""


def accounts(settings: Document, *, jetstream: bool = True) -> Document:
    permissions = {verb: {"deny": [settings[f"deny_{verb}"]]} for verb in ("pub", "sub") if f"deny_{verb}" in settings}
    users = [OWNER | ({"permissions": permissions} if permissions else {}), {"user": "leaf", "password": "word"}]
    account: Document = {"users": users, "mappings": settings.get("mappings", {})}
    if jetstream:
        account["jetstream"] = {
            key: settings.get(key, -1) for key in ("max_streams", "max_consumers", "max_ack_pending")
        }
    return {"accounts": {"APP": account, "SYS": {}}, "system_account": "SYS"}


def cluster(name: str, addresses: list[str]) -> list[Document]:
    routes = [f"nats://{address}" for address in addresses]
    return [{"jetstream": {}, "cluster": {"name": name, "listen": own, "routes": routes}} for own in addresses]


def single(_addresses: list[str], settings: Document) -> list[Document]:
    return [accounts(settings) | {"jetstream": {}}]


def replicas(addresses: list[str], settings: Document) -> list[Document]:
    return [server | accounts(settings) for server in cluster("east", addresses[:3])]


def imported(addresses: list[str], settings: Document) -> list[Document]:
    [config] = single(addresses, settings)
    services, streams = ["$JS.ACK.>", "a.>", "b.>", "core.x.*"], ["push.>", "core.y.*"]
    exports = [{"service": subject, "response_type": "stream"} for subject in ["$JS.API.>", *services]]
    config["accounts"]["APP"]["exports"] = exports + [{"stream": subject} for subject in streams]
    imports: list[Document] = [{"service": {"account": "APP", "subject": "$JS.API.>"}, "to": "app.API.>"}]
    imports += [{"service": {"account": "APP", "subject": subject}} for subject in services]
    imports += [{"stream": {"account": "APP", "subject": subject}} for subject in streams]
    config["accounts"]["GUEST"] = {"users": [GUEST], "imports": imports}
    return [config]


def hub_and_leaf(hub: Document, leaf: Document, address: str, settings: Document) -> list[Document]:
    remote = {"url": f"nats://leaf:word@{address}", "account": "APP"}
    return [
        accounts(settings, jetstream="jetstream" in leaf) | leaf | {"leafnodes": {"remotes": [remote]}},
        accounts(settings) | hub | {"leafnodes": {"listen": address}},
    ]


def domain(addresses: list[str], settings: Document) -> list[Document]:
    return hub_and_leaf({"jetstream": {"domain": "hub"}}, {"jetstream": {"domain": "leaf"}}, addresses[0], settings)


def leafnode(addresses: list[str], settings: Document) -> list[Document]:
    no_domain = {"default_js_domain": {"APP": ""}}
    return hub_and_leaf(no_domain | {"jetstream": {}}, no_domain, addresses[0], settings)


def gateway(addresses: list[str], settings: Document) -> list[Document]:
    servers = cluster("west", addresses[:1]) + cluster("east", addresses[1:3])
    remotes = [{"name": "west", "url": f"nats://{addresses[3]}"}, {"name": "east", "url": f"nats://{addresses[4]}"}]
    for server, own in zip(servers, addresses[3:], strict=True):
        server["gateway"] = {"name": server["cluster"]["name"], "listen": own, "gateways": remotes}
    return [server | accounts(settings) for server in servers]


def tiers(addresses: list[str], settings: Document) -> list[Document]:
    names = {"streams": "max_streams", "consumer": "max_consumers", "max_ack_pending": "max_ack_pending"}
    tier = {"disk_storage": -1, "mem_storage": -1} | {claim: settings.get(key, -1) for claim, key in names.items()}
    mappings = {source: [{"subject": to}] for source, to in settings.get("mappings", {}).items()}
    claims = {"limits": UNLIMITED | {"tiered_limits": {"R1": tier | {"consumer": 2}, "R3": tier}}, "mappings": mappings}
    operator, system = lasting_jwts()
    preload = {SYSTEM.public: system, ACCOUNT.public: OPERATOR.issue(ACCOUNT, claims)}
    trust = {"operator": operator, "system_account": SYSTEM.public, "resolver": "MEMORY", "resolver_preload": preload}
    return [server | trust for server in cluster("east", addresses[:3])]


@functools.cache
def lasting_jwts() -> tuple[str, str]:
    """A reload may not change the operator."""
    return OPERATOR.issue(OPERATOR, {}), OPERATOR.issue(SYSTEM, {"limits": UNLIMITED})


PLACES = {
    "single": Place(single),
    "replicas": Place(replicas, stream={"num_replicas": 3}, replicas=(3,)),
    "import": Place(imported, api="app.API", client=login(GUEST)),
    "domain": Place(domain, api="$JS.hub.API"),
    "leafnode": Place(leafnode),
    "gateway": Place(gateway, stream={"placement": {"cluster": "east"}}),
    "tiers": Place(tiers, client=BEARER, owner=BEARER, replicas=(1, 3)),
}
