"""Keeps a form from writing back values that somebody has replaced since it was shown.

A browser submits every field, also those that the user hasn't touched. So each field carries a hidden digest of the
value that it showed, which we compare with the submitted value and with the row, as in a three-way merge.

Rejected: putting the row's fence into the form. Every holder moves it, even one that only reads, so a busy row could
never be saved, and SQLite has none.
"""

from __future__ import annotations

from typing import Any

from django import forms
from django.utils.crypto import salted_hmac
from django.utils.functional import cached_property

_CONFLICT = "Somebody may have changed this since you opened the page. Open it again to see the present value."


def merging(form: Any) -> Any:
    """Return a subclass of a model form that keeps newer values. Its instance must be loaded under the lock."""
    subclass = type(form)(form.__name__, (_Merging, form), {})
    subclass.base_fields = form.base_fields  # another admin class may have adjusted them
    return subclass


class _Merging(forms.BaseModelForm):  # type: ignore[misc]
    def __getitem__(self, name: str) -> Any:
        """Render the digest along with its field, since the admin's templates leave out fields they don't know."""
        field = super().__getitem__(name)
        if name in self._stored and "as_widget" not in vars(field):
            digest = forms.HiddenInput().render(f"shown-{field.html_name}", self._shown(name))
            render = field.as_widget
            field.as_widget = lambda *args, **given: render(*args, **given) + digest
        return field

    def clean(self) -> Any:
        """Keep the row's value where only somebody else has changed it, and refuse where the user has, too."""
        for name in self._stored.keys() & self.cleaned_data.keys():
            stored = self._stored[name]
            submitted = self._digest(name, self.cleaned_data[name])
            if self._digest(name, stored) in (self._shown(name), submitted):
                continue
            if submitted == self._shown(name):
                self.cleaned_data[name] = stored if self._is_many(name) else getattr(self.instance, name)
                self.changed_data[:] = [each for each in self.changed_data if each != name]
            else:
                self.add_error(name, _CONFLICT)
        return super().clean()

    @cached_property  # type: ignore[untyped-decorator]
    def _stored(self) -> dict[str, Any]:
        """The row's values that this form would overwrite."""
        if self.instance._state.adding:
            return {}
        values = forms.model_to_dict(self.instance, self._meta.fields, self._meta.exclude)
        return {name: value for name, value in values.items() if name in self.fields and not self.fields[name].disabled}

    def _shown(self, name: str) -> Any:
        """Return the digest of the value that the user saw first, even if errors have brought the form back since."""
        if self.is_bound:
            return self.data.get(f"shown-{self.add_prefix(name)}")
        return self._digest(name, self._stored[name])

    def _digest(self, name: str, value: Any) -> str:
        prepared = self.fields[name].prepare_value(value)
        if self._is_many(name):
            prepared = sorted(map(str, prepared))
        text = f"{self.instance.pk}:{'' if prepared is None else prepared}"
        return str(salted_hmac(__name__, text, algorithm="sha256").hexdigest())

    def _is_many(self, name: str) -> bool:
        return isinstance(self.fields[name], forms.ModelMultipleChoiceField)
