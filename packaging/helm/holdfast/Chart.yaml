apiVersion: v2
name: holdfast
description: An erasure-coded storage cluster with ReadWriteMany volumes and S3
type: application
version: 0.9.0
appVersion: 0.9.0
kubeVersion: ">=1.27.0-0"
