apiVersion: v2
name: quorate
description: An etcd-compatible distributed key-value store with automatic member replacement and declarative scaling
type: application
version: 0.3.0
appVersion: 3.7.1-quorate.0.3.0
kubeVersion: ">=1.28.0-0"
keywords: [etcd, raft, key-value]
