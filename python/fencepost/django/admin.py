"""Pages of the admin site that write to fenced tables."""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from django.contrib import admin, messages
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.contrib.admin.options import TO_FIELD_VAR
from django.contrib.admin.utils import unquote
from django.core import checks
from django.db import router, transaction
from django.http import HttpResponseRedirect

import fencepost
from fencepost._runtime.options import Span
from fencepost._runtime.private_names import private
from fencepost.django._forms import merging
from fencepost.django.transactions import bypass, fenced

__all__ = ["BypassAdmin", "FencedAdmin"]


class BypassAdmin(admin.ModelAdmin):  # type: ignore[misc]
    """Adds, changes and deletes without a lock. Use it for a model whose deletion cascades to fenced tables.

    Your own actions get no bypass: use `fenced` in them.
    """

    def changeform_view(self, request: Any, object_id: str | None = None, *args: Any, **given: Any) -> Any:
        """Add or change an object."""
        view = functools.partial(super().changeform_view, request, object_id, *args, **given)
        return self._write(request, view, lambda: self._by_ids(request, [object_id]))

    def delete_view(self, request: Any, object_id: str, *args: Any, **given: Any) -> Any:
        """Delete an object."""
        view = functools.partial(super().delete_view, request, object_id, *args, **given)
        return self._write(request, view, lambda: self._by_ids(request, [object_id]))

    def changelist_view(self, request: Any, *args: Any, **given: Any) -> Any:
        """List the objects, and delete or edit several."""
        view = functools.partial(super().changelist_view, request, *args, **given)
        if "_save" in request.POST or ("delete_selected" in request.POST.getlist("action") and "post" in request.POST):
            return self._write(request, view, lambda: self._in_list(request))
        return view()

    def _write(self, request: Any, view: Callable[[], Any], objects: Callable[[], Iterable[Any]]) -> Any:
        if request.method != "POST":
            return view()
        with bypass(router.db_for_write(self.model)):
            return view()

    def _by_ids(self, request: Any, ids: Iterable[str | None]) -> list[Any]:
        field = request.POST.get(TO_FIELD_VAR, request.GET.get(TO_FIELD_VAR))
        if field and not self.to_field_allowed(request, field):
            return []  # the view refuses it
        found = (self.get_object(request, unquote(each), field) for each in ids if each is not None)
        return [each for each in found if each is not None]

    def _in_list(self, request: Any) -> Iterable[Any]:
        if "_save" in request.POST:
            key = re.compile(rf".+-\d+-{re.escape(self.opts.pk.name)}")
            ids = [value for name, value in request.POST.items() if key.fullmatch(name)]
        elif request.POST.get("select_across", "0").lower() not in ("0", "", "false"):
            return self.get_changelist_instance(request).get_queryset(request)  # type: ignore[no-any-return]
        else:
            ids = request.POST.getlist(ACTION_CHECKBOX_NAME)
        return filter(None, (self.get_object(request, each) for each in ids))


class FencedAdmin(BypassAdmin):
    """Takes the lock of each object that it changes or deletes, and shuts older holders out.

    If a holder changes a field while the form is open, saving keeps the holder's value, or shows an error if the user
    has changed that field too. New objects, inlines and cascades are written with a bypass.
    """

    locks: fencepost.Locks
    """The store, as in the rest of the program."""
    lock_name: str
    """The lock of an object, with its attributes in braces: "accounts/{id}"."""
    lock_wait: Span = 10
    """How long a request waits for the locks."""
    fence_column = "fence"

    def get_lock_name(self, obj: Any) -> str:
        """Return the name of the object's lock."""
        return self.lock_name.format_map(_Attributes(obj))

    def check(self, **given: Any) -> list[Any]:
        """Add an error for a missing attribute."""
        has_name = hasattr(self, "lock_name") or type(self).get_lock_name is not FencedAdmin.get_lock_name
        if hasattr(self, "locks") and has_name:
            return [*super().check(**given)]
        missing = checks.Error("A FencedAdmin needs `locks` and `lock_name`.", obj=type(self), id="fencepost.E002")
        return [*super().check(**given), missing]

    def get_form(self, *args: Any, **given: Any) -> Any:
        """Keep the object's form from undoing a holder's changes."""
        return merging(super().get_form(*args, **given))

    def get_changelist_form(self, *args: Any, **given: Any) -> Any:
        """Do the same for `list_editable`."""
        return merging(super().get_changelist_form(*args, **given))

    def get_formsets_with_inlines(self, *args: Any, **given: Any) -> Iterator[tuple[Any, Any]]:
        """Do the same for inlines."""
        for formset, inline in super().get_formsets_with_inlines(*args, **given):
            yield type(formset.__name__, (formset,), {"form": merging(formset.form)}), inline

    def get_urls(self) -> list[Any]:
        """Keep ATOMIC_REQUESTS from beginning a transaction before the lock."""
        urls = list(super().get_urls())
        for url in urls:
            transaction.non_atomic_requests(router.db_for_write(self.model))(url.callback)
        return urls

    def _write(self, request: Any, view: Callable[[], Any], objects: Callable[[], Iterable[Any]]) -> Any:
        keys: dict[str, list[object]] = {}
        for each in objects() if request.method == "POST" else ():
            keys.setdefault(self.get_lock_name(each), []).append(each.pk)
        if not keys:
            return super()._write(request, view, objects)
        rows = {name: self.model._base_manager.filter(pk__in=some) for name, some in keys.items()}
        response = None
        try:
            # ATOMIC_REQUESTS may have begun transactions on other databases, and `fenced` checks this one.
            with self.locks.several(rows, wait=self.lock_wait, in_transaction=True) as lease:
                # Another holder may have deleted an object meanwhile. The view reports that.
                with fenced(lease, rows, column=self.fence_column, missing_ok=True, wait=self.lock_wait):
                    written = super()._write(request, view, objects)
                response = written
        except (fencepost.Busy, fencepost.Lost, fencepost.Stale, fencepost.Unavailable, fencepost.Invalid) as error:
            if response is None:
                queue = messages.get_messages(request)  # it has the view's "was changed"
                (private(queue, "_queued_messages", "a failed change also shows as saved") or []).clear()
                self.message_user(request, f"Nothing was saved: {error}", messages.ERROR)
        return response or HttpResponseRedirect(request.get_full_path())


class _Attributes:
    def __init__(self, obj: Any) -> None:
        self._obj = obj

    def __getitem__(self, name: str) -> Any:
        return getattr(self._obj, name)
