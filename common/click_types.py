"""Click parameters that several commands share: existing paths, and translations of a title."""

import os
from pathlib import Path
from typing import Any

import click
import msgspec

from ledger.codec import text_error
from ledger.translations import TRANSLATIONS_MAX, Translations, to_translations


class _ExistingPath(click.Path):
    """An existing path. Unlike `click.Path`, it reports a permission error as such."""

    def convert(
        self,
        value: str | os.PathLike[str],
        param: click.Parameter | None,
        ctx: click.Context | None,
    ) -> Any:
        """Return the path, or raise `click.BadParameter`."""
        try:
            os.stat(value)
            is_denied = not os.access(value, os.R_OK)
        except PermissionError:
            is_denied = True
        except OSError:
            is_denied = False  # click reports that the path does not exist
        if is_denied:
            remedy = "Copy it to a location that you can read, or run the command with `sudo`."
            self.fail(f"{os.fspath(value)}: Permission denied. {remedy}", param, ctx)
        return super().convert(value, param, ctx)


ExistingFile = _ExistingPath(path_type=Path, dir_okay=False, exists=True)
ExistingDirectory = _ExistingPath(path_type=Path, file_okay=False, exists=True)


def parse_translations(
    _ctx: click.Context, _param: click.Parameter, values: tuple[str, ...]
) -> Translations:
    """Convert the values of a repeatable option TAG=TITLE. Raises `click.BadParameter`."""
    texts = {tag: text for tag, _, text in (value.partition("=") for value in values)}
    if len(texts) < len(values):
        raise click.BadParameter("give each language only once.")
    if error := text_error(" ".join(values)):
        raise click.BadParameter(f"{error}.")
    try:
        translations: Translations = msgspec.convert(to_translations(texts), Translations)
    except msgspec.ValidationError:
        raise click.BadParameter(
            "write a language tag and a title of 1 to 200 characters, such as "
            f"de-CH=Wohnungsamt, for at most {TRANSLATIONS_MAX} languages."
        ) from None
    return translations


translation_option = click.option(
    "--translation",
    "translations",
    multiple=True,
    metavar="TAG=TITLE",
    callback=parse_translations,
    help="The title in another language, such as de=Wohnungsamt; repeatable.",
)
