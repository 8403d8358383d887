"""`dcat`: the catalogue conforms to the official SHACL shapes of DCAT-AP 3.0.1."""

from dataclasses import replace
from pathlib import Path

import msgspec
import pytest
from pyshacl import validate
from rdflib import DCAT, Graph, URIRef
from support.identifiers import resident
from support.service_operations import PERSONS

from contracts.catalogue import Dataset, DatasetOffer, Description, Field
from node.web.http.dcat import CatalogueEntry, build_graph


def catalogue_entry(name: str, **terms: str) -> CatalogueEntry:
    offer = DatasetOffer(name, terms["classification"], terms["sharing"], authoritative=True)
    fields = (Field("name", "text", "full name"), Field("born", "date", ""))
    return CatalogueEntry(
        Dataset(
            publisher="civil-affairs",
            offer=offer,
            title="Residents “all”",
            fields=(("name", "text"), ("born", "date")),
            subject_field="name",
            subject_kinds=resident("name"),
            document=bytes(32),
            version=3,
            status="offered",
            changed_height=7,
            derivations=0,
        ),
        Description("Residents “all”", "Who lives\nwhere", fields, "name", resident("name")),
        "民政局",
        1_790_000_000_000,
    )


@pytest.fixture(scope="module")
def shapes(external_data: Path) -> Graph:
    graph = Graph()
    for file in ("shapes", "range", "mdr-vocabularies.shape"):
        graph.parse(external_data / "data" / "dcat-ap-3.0.1" / f"{file}.ttl")
    return graph


@pytest.mark.filterwarnings("ignore:ConjunctiveGraph:DeprecationWarning")  # in rdflib's own parser
@pytest.mark.parametrize("form", ["turtle", "json-ld"])
def test_catalogue_conforms_to_dcat_ap(shapes: Graph, form: str) -> None:
    entry = catalogue_entry("persons", classification="personal", sharing="conditional")
    dataset = msgspec.structs.replace(entry.dataset, service=PERSONS.service)
    datasets = (
        replace(entry, dataset=dataset, description=PERSONS),
        catalogue_entry("residents", classification="personal", sharing="conditional"),
        catalogue_entry("roads", classification="public", sharing="open"),
        catalogue_entry("files", classification="sensitive", sharing="closed"),
    )
    written = build_graph("Example City", "https://node.example", datasets).serialize(format=form)
    read = Graph().parse(data=written, format=form)
    conforms, _, report = validate(read, shacl_graph=shapes, allow_warnings=True)
    assert conforms, report
    service = URIRef("https://node.example/v1/services/civil-affairs/persons")
    assert list(read.objects(service, DCAT.servesDataset)) == [
        URIRef("https://node.example/v1/datasets/civil-affairs/persons")
    ]
