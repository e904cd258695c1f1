apiVersion: v2
name: revolve
description: Rotation and revocation of machine credentials. One release for each namespace.
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.31.0-0"
annotations:
  licenses: Apache-2.0
