# The configuration of the documentation site. Zensical builds it; run `make docs`.
site_name: Concordat
site_description: Data sharing between departments, with a verifiable record of every exchange.
use_directory_urls: false # the site also works when opened from disk

theme:
  font: false # load nothing from third parties
  features: [content.code.copy, navigation.footer, navigation.indexes, navigation.tabs]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate

extra_css: [site.css]

plugins: [meta, search] # meta applies a .meta.yml file to the pages of its directory
exclude_docs: /generate/

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - tables
  - toc:
      permalink: true
      # The same anchors as on GitHub
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }

nav:
  - Get started:
      - index.md
      - get-started/quick-start.md
      - get-started/example-city.md
      - get-started/run-a-pilot.md
      - get-started/build-an-application.md
  - How-to guides:
      - guides/index.md
      - guides/troubleshooting.md
      - Data stewards:
          - guides/publishing-a-table.md
          - guides/grants.md
          - guides/apply.md
          - guides/least-privilege.md
          - guides/automatic-approval.md
          - guides/emergencies.md
          - guides/console.md
          - guides/file-sources.md
          - guides/databases.md
          - guides/http-sources.md
          - guides/services.md
      - Developers:
          - guides/testing-an-application.md
          - guides/deploying-an-application.md
          - guides/nightly-checks.md
          - guides/consent-and-access-logs.md
          - guides/shared-devices.md
          - guides/exporting-data.md
          - guides/writing-to-a-service.md
          - guides/migrating-from-x-road.md
      - Auditors and data protection officers:
          - guides/auditing.md
          - guides/routine-audits.md
          - guides/witnesses.md
          - guides/data-protection.md
      - Delegates:
          - guides/founding-a-consortium.md
          - guides/resident-numbers.md
          - guides/governance.md
          - guides/merging-departments.md
      - Operators (setup):
          - guides/capacity-planning.md
          - guides/installation.md
          - guides/containers.md
          - guides/kubernetes.md
          - guides/tls-certificates.md
          - guides/reverse-proxy.md
          - guides/configuring-the-console.md
          - guides/keycloak.md
          - guides/hardware-security-modules.md
          - guides/hosting-departments.md
          - guides/existing-gateway.md
      - Operators (maintenance):
          - guides/operating-a-node.md
          - guides/monitoring.md
          - guides/tracing.md
          - guides/high-availability.md
          - guides/upgrading.md
          - guides/backups.md
          - guides/recovery.md
          - guides/disaster-recovery.md
  - Concepts:
      - concepts/from-dataset-to-audit.md
      - concepts/from-dataset-to-audit.zh-Hans.md
      - concepts/threat-model.md
      - concepts/consensus-and-trust.md
      - concepts/status.md
      - concepts/glossary.md
  - Reference:
      - Interfaces:
          - reference/cli.md
          - reference/http-api.md
          - reference/service-calls.md
          - reference/python-client.md
          - reference/errors.md
          - reference/limits.md
          - reference/compatibility.md
      - Configuration and operation:
          - reference/settings.md
          - reference/sources.md
          - reference/service-descriptions.md
          - reference/identity-providers.md
          - reference/deployment.md
          - reference/monitoring.md
          - reference/failures.md
      - Rules and evidence:
          - reference/grants.md
          - reference/key-figures.md
          - reference/audit.md
          - reference/threat-model-appendix.md
          - reference/formats.md
      - Internals:
          - internals/architecture.md
          - internals/dependencies.md
          - internals/performance.md
          - internals/attacks.md
          - internals/pitfalls.md
          - internals/testing.md
          - internals/releasing.md
