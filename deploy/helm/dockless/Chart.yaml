apiVersion: v2
name: dockless
description: A container registry with servers that agree on every change, and an agent on every machine that shares layers
type: application
version: 0.5.0
appVersion: "0.5.0"
kubeVersion: ">=1.25.0-0"
