# Values for one department's node. See docs/guides/kubernetes.md.
# There is no number of replicas: two pods with the same keys could sign conflicting blocks.

image:
  repository: concordat # build docker/Dockerfile and push it to your registry
  tag: "" # empty: the chart's appVersion
  pullPolicy: IfNotPresent
  pullSecrets: [] # names of Secrets

# Settings of node.toml (docs/reference/settings.md). They are merged into the file on the volume
# at each start. The ports of the pod follow from the two addresses.
config:
  rpc:
    listen: "[::]:7400"
  http:
    listen: "[::]:8400"
  # Required if the department is the portal:
  # console:
  #   my_data_issuer: https://login.example/realms/citizens

# Keep the node stopped and its volume mounted in the `setup` container, for recovery commands.
paused: false

logLevel: info

# Names of existing Secrets. Each key becomes the file /run/concordat/secrets/SECRET/KEY.
secrets: []
# Environment variables, as in a container's specification. Settings refer to them as `env:NAME`.
env: []
envFrom: []
# Further volumes, such as those with the files of a source.
extraVolumes: []
extraVolumeMounts: []

# The volume with the keys, the ledger and the vault. `helm uninstall` keeps it.
persistence:
  size: 100Gi
  storageClass: "" # empty: the cluster's default
  accessMode: ReadWriteOncePod # or ReadWriteOnce, if the storage driver has no support for it
  existingClaim: ""

# The Service that the other members' nodes connect to. It must pass TCP through unchanged.
peerService:
  type: LoadBalancer
  port: 7400
  annotations: {}
  loadBalancerSourceRanges: []

# The Service for applications and the console.
service:
  type: ClusterIP
  port: 8400
  annotations:
    # Otherwise Traefik bypasses the Service, and answers 404 while the pod is not ready.
    traefik.ingress.kubernetes.io/service.nativelb: "true"
  loadBalancerSourceRanges: []
  # There is no other pod to route to, and a node without a quorum still serves reads and explains
  # the outage. With false, the Service has no endpoint while GET /readyz fails.
  publishNotReadyAddresses: true

ingress:
  enabled: false
  className: ""
  host: ""
  path: / # or a sub-path, such as /housing
  tlsSecret: "" # empty: the controller's default certificate
  # These are for Traefik. docs/reference/deployment.md lists what every controller has to do.
  annotations:
    traefik.ingress.kubernetes.io/router.tls: "true" # never serve plain HTTP
    # URLs can contain personal identifiers.
    traefik.ingress.kubernetes.io/router.observability.accesslogs: "false"
    traefik.ingress.kubernetes.io/router.observability.tracing: "false"

# The department's other releases in this namespace. Set it in one release, which then has a
# disruption budget that lets only one of the nodes be evicted at a time.
siblings: []

# A second container, which writes a daily backup to a second volume.
backup:
  enabled: true
  hourUtc: 2
  resources:
    requests: {cpu: 10m, memory: 128Mi}
  persistence:
    size: 20Gi # at least twice the vault
    storageClass: ""
    accessMode: ReadWriteOnce
    existingClaim: ""
  # The weekly copy of the ledger has its own volume, so that it cannot fill that of the backups.
  ledgerCopy:
    size: 100Gi # at least twice the ledger and the indexes
    storageClass: ""
    accessMode: ReadWriteOnce
    existingClaim: ""

# Time allowed for exchanges in progress to finish before the node is stopped.
drainTimeoutSeconds: 60

# A busy node needs a whole core: see docs/guides/capacity-planning.md.
resources:
  requests:
    cpu: 250m
    memory: 2Gi

# The image's user. Set each to null on a platform that assigns them, such as OpenShift.
podSecurityContext:
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001

podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}
