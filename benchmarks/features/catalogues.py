"""Many datasets and grants, in two shapes."""

import time
from itertools import batched
from typing import NamedTuple

from support.offline_ledger import extend

from benchmarks.cluster import DAY_MS, BenchCluster
from benchmarks.features.consortium import BYSTANDER, CONSUMER, PROVIDER, PURPOSE, Consortium
from contracts.catalogue import DatasetOffer, Description, Field
from contracts.grants import GrantApprove, GrantRequest
from contracts.limits import Limits
from ledger.codec import encode
from ledger.records import parse_record

RARE_WORDS = ("lighthouse", "灯塔")
"""Only the first dataset and the first grant have them."""

_BLOCK_RECORDS = 200
_TOPICS = (("housing", "住房"), ("schools", "学校"), ("vehicles", "车辆"), ("permits", "许可"))


class Catalogue(NamedTuple):
    """Numbered datasets with texts in English and Chinese, and the consumer's grants on them.

    Attributes:
        is_other_shape: Has two publishers, 40 fields instead of 10, and longer texts. The grants
            name 20 fields instead of 3, crowd on a few datasets, and end within 20 days.
    """

    is_other_shape: bool = False

    def get_publisher(self, number: int) -> str:
        """Return the department that publishes a dataset."""
        return BYSTANDER if self.is_other_shape and number % 2 else PROVIDER

    def describe(self, number: int) -> Description:
        """Return a dataset's description. Each has the words "register" and "登记"."""
        topic, chinese = _TOPICS[number % len(_TOPICS)]
        count, repeats = (40, 4) if self.is_other_shape else (10, 1)
        fields = tuple(
            Field(
                f"{topic}_{index:02}",
                "text",
                f"Value {index} as entered by office {number} " * repeats + "last year",
                title=f"Detail {index} of {topic}",
                translations=(("zh-Hans", f"{chinese}第{index}项"),),
                meaning_translations=(("zh-Hans", f"第{number}办事处去年录入的内容" * repeats),),
            )
            for index in range(count)
        )
        text = f"Maintained by office {number}. {' '.join(RARE_WORDS) if number == 0 else ''}"
        translations = (("zh-Hans", f"{chinese}登记表{number}"),)
        title = f"Register {number} of {topic}"
        return Description(title, text.strip(), fields, None, translations=translations)

    def build_request(self, number: int, dataset_count: int, now_ms: int) -> GrantRequest:
        """Return a grant's terms. Each description has the words "service" and "办理"."""
        dataset = number % (7 if self.is_other_shape else dataset_count)
        fields = self.describe(dataset).fields[: 20 if self.is_other_shape else 3]
        rare = f" {' '.join(RARE_WORDS)}" if number == 0 else ""
        return GrantRequest(
            provider=self.get_publisher(dataset),
            dataset=f"register-{dataset}",
            fields=tuple(field.name for field in fields),
            purpose=PURPOSE,
            description=f"Public service {number} 办理事项{rare}",
            legal_basis="dpv:LegalObligation",
            legal_reference=f"Registration Act, section {number % 90}",
            valid_from_ms=now_ms,
            valid_until_ms=now_ms + (20 if self.is_other_shape else 10 + number % 350) * DAY_MS,
            limits=Limits(),
            onward=False,
            applications=(f"app-{number % 50}",),
        )

    def add(self, consortium: Consortium, datasets: range, grants: range) -> list[str]:
        """Stop the nodes, add datasets and approved grants, restart, and return the grants' IDs."""
        cluster, now_ms = BenchCluster(consortium.cluster), time.time_ns() // 1_000_000
        sign, records, grant_ids = cluster.authors.record, [], []
        for number in datasets:
            offer = DatasetOffer(
                f"register-{number}", "internal", "conditional", True, delivery="external"
            )
            publisher, document = self.get_publisher(number), encode(self.describe(number))
            records.append(sign(publisher, "dataset.publish", offer, document=document))
        for number in grants:
            request = self.build_request(number, datasets.stop, now_ms)
            records.append(sign(CONSUMER, "grant.request", request))
            grant_id = parse_record(records[-1]).record_id
            records.append(sign(request.provider, "grant.approve", GrantApprove(grant_id, 1)))
            grant_ids.append(grant_id.hex())
        for department in consortium.cluster.departments.values():
            department.stop()
        blocks = batched(records, _BLOCK_RECORDS, strict=False)
        extend(tuple(cluster.folders.values()), ((time.time_ns() // 10**6, x) for x in blocks))
        consortium.cluster.start()
        return grant_ids
