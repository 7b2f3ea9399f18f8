apiVersion: v2
name: respkv
description: A Redis-protocol server cluster that keeps its data the way Amazon's Dynamo does
version: 0.11.0
appVersion: 0.11.0
# minReadySeconds of StatefulSets.
kubeVersion: ">=1.25.0-0"
