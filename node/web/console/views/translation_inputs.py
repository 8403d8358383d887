"""Reads the translations in the forms that publish a table or a service.

The forms have inputs for the console's languages, named `KEY.TAG` for the dataset and
`KEY.TAG.FIELD` for a field. Published translations into other languages are kept.
"""

from starlette.datastructures import FormData

from contracts.catalogue import Description
from ledger.translations import Translations
from node.web.console.i18n import LANGUAGES


class TranslationInputs:
    """The submitted translations, or else the published ones, as members of a `DatasetBody`."""

    def __init__(self, form: FormData, published: Description | None) -> None:
        """Take the form, and the dataset's description unless it is new."""
        self._form = form
        self._published = published
        self._fields = {} if published is None else published.fields_by_name

    def read_dataset(self) -> dict[str, dict[str, str]]:
        """Return the translations of the dataset's title and description."""
        old = self._published
        titles, texts = (old.translations, old.description_translations) if old else ((), ())
        return self._read("translations", titles) | self._read("description_translations", texts)

    def read_field(self, name: str) -> dict[str, dict[str, str]]:
        """Return the translations of a field's title and meaning."""
        old, suffix = self._fields.get(name), f".{name}"
        titles, texts = (old.translations, old.meaning_translations) if old else ((), ())
        return self._read("translations", titles, suffix) | self._read(
            "meaning_translations", texts, suffix
        )

    def _read(self, key: str, old: Translations, suffix: str = "") -> dict[str, dict[str, str]]:
        texts = dict(old)
        for tag in LANGUAGES:
            texts[tag] = str(self._form.get(f"{key}.{tag}{suffix}", texts.get(tag, ""))).strip()
        return {key: {tag: text for tag, text in texts.items() if text}}
