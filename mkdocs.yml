site_name: Concordat
site_description: Data sharing between departments, with a verifiable record of every exchange.
use_directory_urls: false # the site also works when opened from disk

theme:
  name: material
  font: false # load nothing from third parties
  features: [content.code.copy, navigation.footer, navigation.sections]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate

hooks: [docs/generate/mkdocs_hooks.py]
exclude_docs: /generate/
not_in_nav: /internals/decisions/0*.md

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - tables
  - toc:
      permalink: true
      # The same anchors as on GitHub
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }

nav:
  - Home: index.md
  - Concepts:
      - From dataset to audit: concepts/from-dataset-to-audit.md
      - 从数据集到审计: concepts/from-dataset-to-audit.zh-Hans.md
      - Consensus and trust: concepts/consensus-and-trust.md
      - Glossary: concepts/glossary.md
  - Guides:
      - The example city: get-started/example-city.md
      - Run a pilot: get-started/run-a-pilot.md
      - Building an application: get-started/build-an-application.md
      - Writing to a service: guides/writing-to-a-service.md
      - Exporting a dataset: guides/exporting-data.md
      - Publishing datasets and managing grants: guides/sharing-data.md
      - Put an existing API behind Concordat: guides/services.md
      - Connecting a file: guides/file-sources.md
      - Connecting a database: guides/databases.md
      - Connecting an HTTP API: guides/http-sources.md
      - Migrating from X-Road: guides/migrating-from-x-road.md
      - Using the console: guides/console.md
      - Data protection: guides/data-protection.md
      - Auditing a ledger: guides/auditing.md
      - Routine audits: guides/routine-audits.md
      - Governance: guides/governance.md
  - Operator guides:
      - Capacity planning: guides/capacity-planning.md
      - Installing a node: guides/installation.md
      - Founding a consortium: guides/founding-a-consortium.md
      - Running in containers: guides/containers.md
      - Running on Kubernetes: guides/kubernetes.md
      - Operating a node: guides/operating-a-node.md
      - Working beside an existing gateway: guides/existing-gateway.md
      - Running behind a reverse proxy: guides/reverse-proxy.md
      - Configuring the console: guides/configuring-the-console.md
      - Signing in with Keycloak: guides/keycloak.md
      - High availability: guides/high-availability.md
      - Monitoring: guides/monitoring.md
      - Tracing: guides/tracing.md
      - Using witnesses: guides/witnesses.md
      - Backing up a node: guides/backups.md
      - Hardware security modules: guides/hardware-security-modules.md
      - Upgrading: guides/upgrading.md
      - Hosting other departments: guides/hosting-departments.md
      - Recovering a node: guides/recovery.md
      - Disaster recovery: guides/disaster-recovery.md
  - Reference:
      - Command line: reference/cli.md
      - HTTP API: reference/http-api.md
      - Service calls: reference/service-calls.md
      - Python client: reference/python-client.md
      - Settings: reference/settings.md
      - Service descriptions: reference/service-descriptions.md
      - Key figures: reference/key-figures.md
      - Errors: reference/errors.md
      - Compatibility: reference/compatibility.md
      - Formats: reference/formats.md
      - Format fields: reference/format-fields.md
  - Internals:
      - Architecture: internals/architecture.md
      - Threat model: concepts/threat-model.md
      - Threat model appendix: reference/threat-model-appendix.md
      - Attacks: internals/attacks.md
      - Pitfalls: internals/pitfalls.md
      - Performance: internals/performance.md
      - Testing: internals/testing.md
      - Making a release: internals/releasing.md
      - Decision records: internals/decisions/README.md
