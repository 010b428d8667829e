apiVersion: v2
name: pgraft
description: PostgreSQL that stays available, without an operator
type: application
version: 0.0.0
appVersion: 0.0.0
kubeVersion: ">=1.27.0-0"
