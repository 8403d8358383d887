"""Regenerates the generated sections of all pages."""

import click

from docs.generate.pages import ROOT, made, pages


@click.command()
@click.option("--check", is_flag=True, help="Fail if a page is stale instead of updating it.")
def main(check: bool) -> None:
    """Regenerate the pages and print the path of each one that was stale."""
    stale = False
    for path in pages():
        before = path.read_text(encoding="utf-8")
        after = made(before)
        if after != before:
            stale = True
            print(path.relative_to(ROOT))
            if not check:
                path.write_text(after, encoding="utf-8")
    if check and stale:
        raise click.ClickException("These pages are stale. Run `make docs` and commit the result.")


if __name__ == "__main__":
    main()
