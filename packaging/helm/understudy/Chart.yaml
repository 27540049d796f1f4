apiVersion: v2
name: understudy
description: PostgreSQL with read replicas and automatic failover behind a single address
type: application
version: 0.1.0
appVersion: latest
kubeVersion: ">=1.28.0-0"
