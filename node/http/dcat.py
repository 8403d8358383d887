"""Describes datasets in DCAT-AP 3.0.1, the vocabulary of open-data portals in Europe.

rdflib takes long to import. So `node.http.routes.dcat` imports this module once somebody asks.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime

from rdflib import DCAT, DCTERMS, FOAF, RDF, SKOS, XSD, BNode, Graph, Literal, URIRef
from rdflib.graph import _TripleType

from contracts.catalogue import Dataset, Description

_VERSION = URIRef("http://www.w3.org/ns/dcat#version")  # new in DCAT 3
_RIGHTS = "http://publications.europa.eu/resource/authority/access-right"


@dataclass(frozen=True, slots=True)
class Offered:
    """A dataset that is offered. publisher: its title. changed_ms: Unix time of its last change."""

    dataset: Dataset
    described: Description
    publisher: str
    changed_ms: int


def describe(title: str, base: str, datasets: Iterable[Offered]) -> Graph:
    """Describe a catalogue. title: of the consortium. base: the node's address, as http://host."""
    graph = Graph()
    catalogue, service, city = (URIRef(f"{base}/{path}") for path in _PATHS)
    graph += [
        (city, RDF.type, FOAF.Agent),
        (city, FOAF.name, Literal(title)),
        (catalogue, RDF.type, DCAT.Catalog),
        (catalogue, DCTERMS.title, Literal(title)),
        (catalogue, DCTERMS.description, Literal(f"Datasets that departments share: {title}")),
        (catalogue, DCTERMS.publisher, city),
        (catalogue, DCAT.service, service),
        (service, RDF.type, DCAT.DataService),
        (service, DCTERMS.title, Literal("Exchanges under a grant")),
        (service, DCAT.endpointURL, service),
        (service, DCAT.endpointDescription, URIRef(f"{base}/v1/openapi.json")),
    ]
    for each in datasets:
        about = URIRef(f"{base}/v1/datasets/{each.dataset.publisher}/{each.dataset.offer.name}")
        graph += [(catalogue, DCAT.dataset, about), (service, DCAT.servesDataset, about)]
        graph += _dataset(about, service, base, each)
    return graph


_PATHS = ("catalogue", "v1/exchanges", "catalogue#publisher")


def _dataset(about: URIRef, service: URIRef, base: str, offered: Offered) -> Iterator[_TripleType]:
    """Yield the statements about one dataset. Each needs a grant, so none is public in DCAT."""
    known, described = offered.dataset, offered.described
    publisher = URIRef(f"{base}/catalogue#{known.publisher}")
    rights = "NON_PUBLIC" if known.offer.sharing == "closed" else "RESTRICTED"
    changed = datetime.fromtimestamp(offered.changed_ms // 1000, UTC).isoformat()
    fields = "\n".join(
        f"{field.name}: {field.meaning}" if field.meaning else field.name
        for field in described.fields
    )
    copy = BNode()
    yield from (
        (publisher, RDF.type, FOAF.Agent),
        (publisher, FOAF.name, Literal(offered.publisher)),
        (about, RDF.type, DCAT.Dataset),
        (about, DCTERMS.title, Literal(described.title)),
        (about, DCTERMS.description, Literal(f"{described.description}\n\n{fields}".strip())),
        (about, DCTERMS.identifier, Literal(f"{known.publisher}/{known.offer.name}")),
        (about, DCTERMS.publisher, publisher),
        (about, DCTERMS.modified, Literal(changed, datatype=XSD.dateTime)),
        (about, _VERSION, Literal(str(known.version))),
        (about, DCAT.distribution, copy),
        (copy, RDF.type, DCAT.Distribution),
        (copy, DCAT.accessURL, service),
        (copy, DCAT.accessService, service),
        *_access(about, rights),
    )


def _access(about: URIRef, rights: str) -> Iterator[_TripleType]:
    """Yield who may use a dataset, as a term of the EU's list and what the list says of it."""
    term = URIRef(f"{_RIGHTS}/{rights}")
    yield from (
        (about, DCTERMS.accessRights, term),
        (term, RDF.type, DCTERMS.RightsStatement),
        (term, RDF.type, SKOS.Concept),
        (term, SKOS.prefLabel, Literal(rights.lower().replace("_", "-"), lang="en")),
        (term, SKOS.inScheme, URIRef(_RIGHTS)),
    )
