"""Names a dataset's fields in words that a data subject understands."""

from collections.abc import Sequence

from msgspec.structs import replace

from common.i18n import Language
from contracts.catalogue import Description, Field, get_dataset
from node.replication.storage.ledger_view import LedgerView
from node.web.console.i18n import Translator
from node.web.handlers.grant_descriptions import get_field_title


def load_description(
    view: LedgerView,
    provider: str,
    name: str,
    translator: Translator,
    *,
    with_removed: bool = False,
) -> Description:
    """Return the description of a dataset that exists, in the reader's language. Blocks.

    Args:
        with_removed: Whether to append the removed fields, which old grants and receipts name.
    """
    dataset = get_dataset(view, provider, name)
    assert dataset is not None, "datasets are never deleted"
    description = view.read_description(dataset)
    removed = view.read_removed_fields(dataset) if with_removed else ()
    return replace(
        description,
        title=translator.localize(description),
        description=translator.select(
            description.description_translations, description.description
        ),
        fields=tuple(
            replace(
                field,
                title=get_field_title(field, translator),
                meaning=translator.select(field.meaning_translations, field.meaning),
            )
            for field in (*description.fields, *removed)
        ),
    )


def list_meanings(description: Description, names: Sequence[str], language: Language) -> list[str]:
    """Return the meanings of fields, in the dataset's order. Unknown fields keep their names."""
    known = {each.name: get_meaning(description, each, language) for each in description.fields}
    unknown = [name for name in names if name not in known]
    return [meaning for name, meaning in known.items() if name in names] + unknown


def get_short_label(field: Field, language: Language) -> str:
    """Return a field's title, or its meaning if only that is translated or if it has no title."""
    return (
        language.select(field.translations, "")
        or language.select(field.meaning_translations, "")
        or field.title
        or field.meaning
        or field.name.replace("_", " ")
    )


def get_meaning(description: Description, field: Field, language: Language) -> str:
    """Return a field's meaning, or an operation's title.

    A title in the reader's language is preferred to a meaning that has no translation.
    """
    if description.service is not None:
        return get_short_label(field, language)
    return (
        language.select(field.meaning_translations, "")
        or language.select(field.translations, "")
        or field.meaning
        or field.title
        or field.name
    )
