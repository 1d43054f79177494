# The CSI driver is the node on each host, with `volumes.kubelet = "/var/lib/kubelet"`.
# This file is enough for volumes that exist; csi-controller.yaml creates them for claims.
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: dockless
spec:
  attachRequired: false
  fsGroupPolicy: File
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: dockless
provisioner: dockless
allowVolumeExpansion: true
volumeBindingMode: WaitForFirstConsumer
