apiVersion: v2
name: dfnode
description: Peer-to-peer distribution of container images, with one node per host and no central part
type: application
version: 0.6.0
appVersion: "0.6.0"
kubeVersion: ">=1.20.0-0"
keywords: [p2p, containerd, registry, mirror, cache]
