"""Describes datasets in DCAT-AP 3.0.1, the vocabulary of European open-data portals.

rdflib is slow to import, so `node.web.http.routes.dcat` imports this module on first use.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from rdflib import DCAT, DCTERMS, FOAF, RDF, SKOS, XSD, BNode, Graph, Literal, Node, URIRef

from contracts.catalogue import Dataset, Description
from ledger.timestamps import format_rfc3339

_Triple = tuple[Node, Node, Node]

_VERSION = URIRef("http://www.w3.org/ns/dcat#version")  # new in DCAT 3
_RIGHTS = "http://publications.europa.eu/resource/authority/access-right"


@dataclass(frozen=True, slots=True)
class CatalogueEntry:
    """A dataset in the catalogue.

    Attributes:
        publisher: The publisher's display title.
        changed_ms: Unix time of the last change.
    """

    dataset: Dataset
    description: Description
    publisher: str
    changed_ms: int


def build_graph(title: str, base: str, datasets: Iterable[CatalogueEntry]) -> Graph:
    """Build the RDF graph of a catalogue. A service is a dataset with a `dcat:DataService`.

    Args:
        title: The consortium's title.
        base: The node's base URL, such as `http://host`.
    """
    graph = Graph()
    catalogue = URIRef(f"{base}/catalogue")
    service = URIRef(f"{base}/v1/exchanges")
    consortium = URIRef(f"{base}/catalogue#publisher")
    graph += [
        (consortium, RDF.type, FOAF.Agent),
        (consortium, FOAF.name, Literal(title)),
        (catalogue, RDF.type, DCAT.Catalog),
        (catalogue, DCTERMS.title, Literal(title)),
        (catalogue, DCTERMS.description, Literal(f"Datasets that departments share: {title}")),
        (catalogue, DCTERMS.publisher, consortium),
        (catalogue, DCAT.service, service),
        (service, RDF.type, DCAT.DataService),
        (service, DCTERMS.title, Literal("Exchanges under a grant")),
        (service, DCAT.endpointURL, service),
        (service, DCAT.endpointDescription, URIRef(f"{base}/v1/openapi.json")),
    ]
    for entry in datasets:
        dataset_uri = URIRef(
            f"{base}/v1/datasets/{entry.dataset.publisher}/{entry.dataset.offer.name}"
        )
        endpoint = service
        if entry.dataset.service is not None:
            endpoint = URIRef(dataset_uri.replace("/v1/datasets/", "/v1/services/", 1))
            graph += [
                (catalogue, DCAT.service, endpoint),
                (endpoint, RDF.type, DCAT.DataService),
                (endpoint, DCTERMS.title, Literal(entry.description.title)),
                (endpoint, DCAT.endpointURL, endpoint),
                (endpoint, DCAT.endpointDescription, URIRef(f"{dataset_uri}/description/file")),
            ]
        graph += [
            (catalogue, DCAT.dataset, dataset_uri),
            (endpoint, DCAT.servesDataset, dataset_uri),
        ]
        graph += _dataset_triples(dataset_uri, endpoint, base, entry)
    return graph


def _dataset_triples(
    dataset_uri: URIRef, service: URIRef, base: str, entry: CatalogueEntry
) -> Iterator[_Triple]:
    """Yield the triples for one dataset. Every dataset needs a grant, so none is public in DCAT."""
    dataset, description = entry.dataset, entry.description
    publisher = URIRef(f"{base}/catalogue#{dataset.publisher}")
    rights = "NON_PUBLIC" if dataset.offer.sharing == "closed" else "RESTRICTED"
    changed = format_rfc3339(entry.changed_ms)
    fields = "\n".join(
        f"{field.label}: {field.meaning}" if field.meaning else field.label
        for field in description.fields
    )
    distribution = BNode()
    yield from (
        (publisher, RDF.type, FOAF.Agent),
        (publisher, FOAF.name, Literal(entry.publisher)),
        (dataset_uri, RDF.type, DCAT.Dataset),
        (dataset_uri, DCTERMS.title, Literal(description.title)),
        *(
            (dataset_uri, DCTERMS.title, Literal(title, lang=tag))
            for tag, title in description.translations
        ),
        (
            dataset_uri,
            DCTERMS.description,
            Literal(f"{description.description}\n\n{fields}".strip()),
        ),
        (dataset_uri, DCTERMS.identifier, Literal(f"{dataset.publisher}/{dataset.offer.name}")),
        (dataset_uri, DCTERMS.publisher, publisher),
        (dataset_uri, DCTERMS.modified, Literal(changed, datatype=XSD.dateTime)),
        (dataset_uri, _VERSION, Literal(str(dataset.version))),
        (dataset_uri, DCAT.distribution, distribution),
        (distribution, RDF.type, DCAT.Distribution),
        (distribution, DCAT.accessURL, service),
        (distribution, DCAT.accessService, service),
        *_access_rights_triples(dataset_uri, rights),
    )


def _access_rights_triples(dataset_uri: URIRef, rights: str) -> Iterator[_Triple]:
    """Yield a dataset's access rights as a term of the EU vocabulary, with its definition."""
    term = URIRef(f"{_RIGHTS}/{rights}")
    yield from (
        (dataset_uri, DCTERMS.accessRights, term),
        (term, RDF.type, DCTERMS.RightsStatement),
        (term, RDF.type, SKOS.Concept),
        (term, SKOS.prefLabel, Literal(rights.lower().replace("_", "-"), lang="en")),
        (term, SKOS.inScheme, URIRef(_RIGHTS)),
    )
