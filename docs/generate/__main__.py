"""Regenerates the generated sections of all pages."""

import click

from docs.generate.pages import ROOT, generated_pages, regenerate


@click.command()
@click.option("--check", is_flag=True, help="Fail if a page is stale instead of updating it.")
def main(check: bool) -> None:
    """Regenerate the pages and print the path of each one that was stale."""
    stale = False
    for path in generated_pages():
        before = path.read_text(encoding="utf-8")
        after = regenerate(before)
        if after != before:
            stale = True
            print(path.relative_to(ROOT))
            if not check:
                path.write_text(after, encoding="utf-8")
    if check and stale:
        raise click.ClickException("These pages are stale. Run `make docs` and commit the result.")


if __name__ == "__main__":
    main()
