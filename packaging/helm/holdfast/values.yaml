# docs/deploy/kubernetes.md explains these values.

# `make image` builds this image. Push it to your registry, and name it here.
image:
  repository: localhost/holdfast
  tag: latest
  pullPolicy: IfNotPresent
imagePullSecrets: []
clusterDomain: cluster.local

# The Holdfast nodes. The claims and the OSDs are fixed at installation.
storage:
  enabled: true
  # 1, 3 or 5.
  replicas: 3
  # Each node's claim. With devices, it holds only the metadata.
  size: 100Gi
  # Empty for the default StorageClass.
  storageClassName: ""
  # OSDs on that claim. Three nodes with two each get the code 4+2.
  osds: 2
  # Claims of raw block devices for each node, one per OSD. They are formatted.
  devices:
    count: 0
    size: 1Ti
    storageClassName: ""
    # The group that owns block devices on the machines, usually "disk".
    group: 6
  # The flag --memory. Empty for 1G to 4G, by the number of cores, and at most half of the memory limit.
  memory: ""
  # Buckets to create once all nodes have joined. A deleted one returns empty when a node starts, unless it is removed here.
  buckets: []
  # A Secret whose key cluster.keys has the output of `holdfast cluster rotate`. All pods must restart together; see docs/deploy/kubernetes.md.
  rotateToSecret: ""
  extraArgs: []
  resources:
    requests: {cpu: 100m, memory: 1Gi}
    limits: {memory: 2Gi}
  # required, preferred or none. Holdfast assumes that its nodes fail independently.
  antiAffinity: required
  topologyKey: kubernetes.io/hostname
  # The label of the machines that names their zone. Pods, data and voters are spread over zones. Empty to ignore zones.
  zoneLabel: topology.kubernetes.io/zone
  # Preemption disregards the disruption budget, so no ordinary pod may have a higher priority.
  priorityClassName: system-node-critical
  nodeSelector: {}
  tolerations: []
  # How long a terminating node keeps serving while the cluster cannot do without it.
  stopWaitSeconds: 600

s3:
  service:
    type: ClusterIP
    port: 9000
    annotations: {}
  # A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, as the root key of a new cluster. Empty to generate one.
  existingSecret: ""

# The browser console, on port 9001 of every node and of a Service. Sign-in needs HTTPS or `kubectl port-forward`.
console:
  enabled: false

# Sign-in with OpenID Connect. This cluster's service accounts are the provider "kubernetes". See docs/secure/sign-in.md.
oidc:
  enabled: false
  # The API server's --service-account-issuer. Empty for https://kubernetes.default.svc.CLUSTER_DOMAIN.
  issuer: ""
  audience: holdfast
  # The roles and further providers, as TOML: --set-file oidc.rules=roles.toml. A change needs no restart.
  rules: ""
  # A Secret whose keys become files beside the rules, for client-secret-file and ca-file.
  existingSecret: ""

# With storage.enabled=false: the cluster that the driver uses.
external:
  addresses: []
  # A Secret whose key "token" has an admin token that covers driver.prefix.
  tokenSecret: ""
  # The same with a token that can only obtain mounts. If it is empty, every machine gets the admin token.
  mountsTokenSecret: ""

driver:
  enabled: true
  name: holdfast.csi
  # The start of the names of the volumes' buckets. Do not change it while volumes exist.
  prefix: k8s-
  # How long a deleted volume can be brought back, such as 12h, or 0. It takes its space until then.
  keepDeleted: 3d
  kubeletDir: /var/lib/kubelet
  # Volumes per machine. Each mount gets an equal share of half the mounter's memory limit, and of the cache.
  maxVolumes: 16
  # A read cache in this directory of each machine.
  cache:
    hostPath: ""
    size: 100Gi
  mounter:
    # Empty for image.tag at the installation. Upgrades then keep that tag.
    imageTag: ""
    resources:
      requests: {cpu: 100m, memory: 512Mi}
      limits: {memory: 8Gi}
  # For each of the driver's other containers.
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  # These apply to the node plugin and the mounter. The controller has the same priority.
  priorityClassName: system-node-critical
  nodeSelector: {kubernetes.io/os: linux}
  tolerations: [{operator: Exists}]
  # true, false, or auto for "if the VolumeSnapshot API is installed".
  snapshots: auto
  sidecars:
    provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.4.1
    resizer: registry.k8s.io/sig-storage/csi-resizer:v2.3.1
    snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.7.1
    registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.18.1

# The VolumeSnapshotClass gets the same name and policy.
storageClass:
  create: true
  name: holdfast
  default: false
  reclaimPolicy: Delete
  # code, uid, gid, mode and outageTimeout. Quote the mode, as in "0770".
  parameters: {}
  mountOptions: []

# Objects for the Prometheus Operator.
monitoring:
  podMonitor: false
  # The text of a rule file: --set-file monitoring.rules=packaging/alerts.yml
  rules: ""
  labels: {}
