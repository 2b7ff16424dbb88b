"""redis-py and Python's own HTTP client against the three nodes of `security.rs`.

With a token in T they speak TLS and trust ca.pem. Nothing is tried twice: any error ends the program.
"""

import http.client
import os
import ssl
import sys

from redis import Redis, exceptions
from redis.cluster import RedisCluster

HOSTS = [f"10.1.1.{number}" for number in (1, 2, 3)]
TOKEN = os.environ.get("T")
TLS = {"ssl": True, "ssl_ca_certs": "ca.pem", "ssl_check_hostname": True} if TOKEN else {}


def web(host):
    if not TOKEN:
        return http.client.HTTPConnection(host, 7400)
    context = ssl.create_default_context(cafile="ca.pem")
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    return http.client.HTTPSConnection(host, 7400, context=context)


def load(name):
    """Counts through every node, over old connections and new ones, while the file `name` is there."""
    clients = {host: Redis(host, 7379, password=TOKEN, **TLS) for host in HOSTS}
    headers = {"authorization": f"Bearer {TOKEN}"} if TOKEN else {}
    open(name, "w").close()
    count = 0
    while count == 0 or os.path.exists(name):
        for host, client in clients.items():
            count += 1
            assert [client.incr(f"{name}{key}") for key in range(8)] == [count] * 8
            asking = web(host)
            asking.request("GET", f"/v1/tables/redis/rows/{name}0", headers=headers)
            assert f'"{count}"'.encode() in asking.getresponse().read()
            asking.close()


def refused(kind, call):
    try:
        call()
    except kind:
        return True
    return False


def users():
    admin = Redis(HOSTS[0], 7379, password=TOKEN, decode_responses=True, **TLS)
    password = admin.acl_genpass()
    rules = {"passwords": [f"+{password}"], "categories": ["+@all"], "keys": ["shop:*"]}
    cluster = RedisCluster(HOSTS[1], 7379, password=TOKEN, **TLS)
    # As in Redis Cluster, where each node has users of its own.
    cluster.acl_setuser("shop", enabled=True, target_nodes=RedisCluster.ALL_NODES, **rules)
    assert admin.acl_users() == ["admin", "shop"]
    assert "user shop on ~shop:* resetchannels +@all" in admin.acl_list()
    assert admin.acl_getuser("shop")["enabled"] and admin.acl_getuser("nobody") is None
    shop = RedisCluster(HOSTS[2], 7379, username="shop", password=password, **TLS)
    assert len(shop.get_nodes()) == 3
    assert all(shop.set(f"shop:{key}", key) for key in range(50))
    alone = Redis(HOSTS[0], 7379, username="shop", password=password, **TLS)
    assert alone.get("shop:7") == b"7"
    assert refused(exceptions.NoPermissionError, lambda: alone.get("other"))
    assert refused(exceptions.NoPermissionError, lambda: alone.acl_setuser("shop", keys=["*"]))
    assert refused(exceptions.ResponseError, lambda: admin.acl_setuser("shop", passwords=["+a second one"]))
    admin.acl_setuser("shop", enabled=False)
    assert refused(exceptions.AuthenticationError, lambda: alone.get("shop:7"))
    assert refused(exceptions.ResponseError, lambda: admin.acl_setuser("admin", enabled=False))
    assert admin.acl_deluser("shop", "nobody") == 1


{"load": load, "users": users}[sys.argv[1]](*sys.argv[2:])
print("all was answered")
