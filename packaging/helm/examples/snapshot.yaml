# A snapshot of the claim of shared-volume.yaml, and a new claim that starts with its files.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata:
  name: monday
spec:
  source:
    persistentVolumeClaimName: shared
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: restored
spec:
  storageClassName: holdfast
  accessModes: [ReadWriteMany]
  dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: monday}
  resources:
    requests:
      # At least the size that the claim "shared" had when the snapshot was taken.
      storage: 5Gi
