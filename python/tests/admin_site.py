"""A Django project whose admin site edits accounts, and a browser for it. A test runs it as a program."""

# mypy: allow-subclassing-any
# ruff: noqa: E402

import re
from html import unescape
from typing import Any

import django
from django.conf import settings

import fencepost

APPS = [f"django.contrib.{app}" for app in ("admin", "auth", "contenttypes", "messages", "sessions")]
MIDDLEWARE = ["sessions.middleware.Session", "auth.middleware.Authentication", "messages.middleware.Message"]
settings.configure(
    INSTALLED_APPS=APPS,
    MIDDLEWARE=[f"django.contrib.{name}Middleware" for name in MIDDLEWARE],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:", "ATOMIC_REQUESTS": True}},
    TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}],
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    SECRET_KEY="only for a test",
    STATIC_URL="/static/",
)
django.setup()

from django.contrib import admin
from django.contrib.auth.models import Group, User
from django.core.management import call_command
from django.db import connection, models
from django.test import Client
from django.urls import path
from django.utils import timezone

from fencepost.django.admin import FencedAdmin


class Account(models.Model):
    balance = models.IntegerField(default=100)
    note = models.TextField(default="two\nlines")
    paid = models.DateTimeField(null=True, blank=True, default=timezone.now)
    is_frozen = models.BooleanField(default=False)
    owner = models.ForeignKey(Group, models.CASCADE, default=1, related_name="+")
    readers = models.ManyToManyField(Group, related_name="+")

    class Meta:
        app_label = "auth"


class Card(models.Model):
    account = models.ForeignKey(Account, models.CASCADE)
    limit = models.IntegerField(default=100)

    class Meta:
        app_label = "auth"


class Cards(admin.TabularInline):
    model = Card


@admin.register(Account)
class AccountAdmin(FencedAdmin):
    locks = fencepost.open("memory:admin")
    lock_name = "accounts/{id}"
    inlines = (Cards,)
    raw_id_fields = ("owner", "readers")
    list_display = ("id", "balance", "note")
    list_editable = ("balance", "note")


urlpatterns = [path("", admin.site.urls)]
call_command("migrate", verbosity=0)
with connection.schema_editor() as schema:
    schema.create_model(Account)
    schema.create_model(Card)
Group.objects.bulk_create([Group(name="first"), Group(name="second")])
browser = Client()
browser.force_login(User.objects.create_superuser("admin"))


def inputs(page: Any) -> dict[str, str]:
    """Return what a browser would submit."""
    html = page.content.decode()
    fields = dict(re.findall(r'<textarea name="(.+?)".*?>\n(.*?)</textarea>', html, re.DOTALL))
    for tag in re.findall(r"<input (.*?)>", html):
        given = dict(re.findall(r'(\w+)="(.*?)"', tag))
        if given["type"] != "submit" and (given["type"] != "checkbox" or " checked" in tag) and "name" in given:
            fields[given["name"]] = given.get("value", "on" if given["type"] == "checkbox" else "")
    return {name: unescape(value).replace("\n", "\r\n") for name, value in fields.items()} | {"_save": ""}


def open_page(url: str) -> dict[str, str]:
    Account.objects.all().delete()
    Card.objects.create(pk=1, account=Account.objects.create(pk=1)).account.readers.set([1])
    return inputs(browser.get(url))


def take_70() -> None:
    Account.objects.update(balance=30, is_frozen=True, owner=2)
    Account.objects.get().readers.set([1, 2])
    Card.objects.update(limit=30)


def state() -> tuple[Any, ...]:
    row = Account.objects.get()
    return row.note, row.balance, row.is_frozen, row.owner_id, row.readers.count(), Card.objects.get().limit


FORM = "/auth/account/1/change/"
TAKEN = (30, True, 2, 2, 30)
for url, prefix in ((FORM, ""), ("/auth/account/", "form-0-")):
    note, balance = f"{prefix}note", f"{prefix}balance"

    # What nobody else has changed is saved.
    assert browser.post(url, open_page(url) | {note: "new", balance: "110"}).status_code == 302
    assert state() == ("new", 110, False, 1, 1, 100)

    # What only the holder has changed stays, also if an error has brought the form back in between.
    form = open_page(url)
    take_70()
    form = inputs(browser.post(url, form | {note: ""}))
    assert browser.post(url, form | {note: "new"}).status_code == 302
    assert state() == ("new", *TAKEN)

    # Nothing is saved if both have changed a field, or if the form doesn't say what it showed.
    form = open_page(url)
    take_70()
    for sent in (form | {balance: "110"}, {name: form[name] for name in form if not name.startswith("shown-")}):
        assert b"since you opened the page" in browser.post(url, sent).content
        assert state() == ("two\nlines", *TAKEN)

form = open_page(FORM) | {"paid_0": "2030-01-02", "card_set-0-limit": "5", "card_set-1-limit": "6"}
assert browser.post(FORM, form).status_code == 302
assert (Account.objects.get().paid.year, [card.limit for card in Card.objects.all()]) == (2030, [5, 6])
