apiVersion: v2
name: quorate
description: A key-value store with etcd's API, whose members heal, grow and shrink by themselves
type: application
version: 0.2.2
appVersion: 3.7.1-quorate.0.2.2
kubeVersion: ">=1.28.0-0"
keywords: [etcd, raft, key-value]
