apiVersion: v2
name: ledgermq
description: A RocketMQ-compatible message broker that replicates with Raft
type: application
version: 0.6.0
appVersion: "0.6.0"
# For `ordinals.start`, the pod index label and the `sleep` hook.
kubeVersion: ">=1.31.0-0"
keywords: [messaging, rocketmq, raft]
