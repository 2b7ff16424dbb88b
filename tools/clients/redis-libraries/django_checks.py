"""Checks of the libraries for Django. checks.py describes how they run."""

import asyncio
import os
import sys

import django
from channels_redis.core import RedisChannelLayer
from django.apps import apps
from django.conf import settings
from django.core.cache import caches
from django.db import connection

URL = os.environ["REDIS_URL"]


def set_many(backend: str) -> None:
    settings.configure(
        CACHES={"default": {"BACKEND": backend, "LOCATION": URL, "KEY_PREFIX": backend}}
    )
    cache = caches["default"]
    values = {"color": "red", "size": 42, "tags": ["new", "sale"]}
    cache.set_many(values, timeout=600)
    assert (found := cache.get_many(values)) == values, found
    cache.delete_many(values)
    assert (found := cache.get_many(values)) == {}, found


def save_cached_model() -> None:
    settings.configure(
        INSTALLED_APPS=["cacheops", "django.contrib.sites"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        CACHEOPS_REDIS=URL,
        CACHEOPS={"sites.site": {"ops": "all", "timeout": 600}},
    )
    django.setup()
    model = apps.get_model("sites.Site")
    with connection.schema_editor() as editor:
        editor.create_model(model)
    site = model.objects.create(domain="shop.example", name="old")
    assert model.objects.get(pk=site.pk).name == "old"
    # `update` does not invalidate, so the old name proves that the query is cached.
    model.objects.update(name="bypassed")
    assert model.objects.get(pk=site.pk).name == "old", "the query was not cached"
    site.name = "new"
    site.save()
    assert model.objects.get(pk=site.pk).name == "new", "the query was not invalidated"


async def send_to_group() -> None:
    layers = [RedisChannelLayer(hosts=[url]) for url in (URL, os.environ["OTHER_REDIS_URL"])]
    members = [(layer, await layer.new_channel()) for layer in layers]
    for layer, channel in members:
        await layer.group_add("room", channel)
    message = {"type": "chat.message", "text": "hello"}
    await layers[0].group_send("room", message)
    for layer, channel in members:
        assert (received := await layer.receive(channel)) == message, received


match sys.argv[1]:
    case "django":
        set_many("django.core.cache.backends.redis.RedisCache")
    case "django-redis":
        set_many("django_redis.cache.RedisCache")
    case "cacheops":
        save_cached_model()
    case "channels":
        asyncio.run(send_to_group())
    case name:
        sys.exit(f"unknown check: {name}")
