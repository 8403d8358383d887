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
    listen: 0.0.0.0:7400
  http:
    listen: 0.0.0.0:8400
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
  annotations: {}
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
  # These are for ingress-nginx. Configure any other controller to the same effect.
  annotations:
    # Event streams must not be delayed, and personal data must not reach the controller's disk.
    nginx.ingress.kubernetes.io/proxy-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-request-buffering: "off"
    # The node limits each body itself, and streams of reports have no limit.
    nginx.ingress.kubernetes.io/proxy-body-size: "0"
    # A request may wait for up to 600 s.
    nginx.ingress.kubernetes.io/proxy-read-timeout: "660"
    # A PUT or DELETE to a service must not be repeated if its response is lost.
    nginx.ingress.kubernetes.io/proxy-next-upstream: "off"
    # Sign-in responses carry large cookies.
    nginx.ingress.kubernetes.io/proxy-buffer-size: 16k
    # URLs can contain personal identifiers.
    nginx.ingress.kubernetes.io/enable-access-log: "false"

# A CronJob that has the node's container write a backup to a second volume.
backup:
  enabled: true
  schedule: 30 2 * * *
  timeZone: Etc/UTC
  timeoutSeconds: 3600
  image: registry.k8s.io/kubectl:v1.34.3 # within one minor version of the cluster
  persistence:
    size: 20Gi # at least twice the vault
    storageClass: ""
    accessMode: ReadWriteOnce
    existingClaim: ""

# Time allowed for exchanges in progress to finish before the node is stopped.
drainTimeoutSeconds: 60

resources:
  requests:
    cpu: "2"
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
