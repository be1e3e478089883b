# The existing bucket "home" as a volume. The Secret home-token has a client token under the key "token".
apiVersion: v1
kind: PersistentVolume
metadata:
  name: home
spec:
  # Kubernetes requires a size. It sets no quota.
  capacity: {storage: 1Ti}
  accessModes: [ReadWriteMany]
  claimRef: {name: home, namespace: default}
  csi:
    driver: holdfast.csi
    # Or a directory, such as home/teams/ml.
    volumeHandle: home
    nodeStageSecretRef: {name: home-token, namespace: default}
    # kubelet reads this one for each new pod, so a new token applies while other pods still run.
    nodePublishSecretRef: {name: home-token, namespace: default}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: home
spec:
  storageClassName: ""
  volumeName: home
  accessModes: [ReadWriteMany]
  resources:
    requests:
      storage: 1Ti
