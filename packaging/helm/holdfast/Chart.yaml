apiVersion: v2
name: holdfast
description: An erasure-coded storage cluster with ReadWriteMany volumes and S3
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.27.0-0"
