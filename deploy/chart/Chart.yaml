apiVersion: v2
name: pgraft
description: Highly available PostgreSQL with automatic failover, without an operator
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.27.0-0"
