apiVersion: v2
name: breccia
description: A distributed key-value database on RocksDB
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.23.0-0"
