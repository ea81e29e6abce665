apiVersion: v2
name: onceward
description: Rate limits, idempotency keys and webhooks on a cluster of equal nodes
version: 0.8.0
appVersion: 0.8.0
# Pods are numbered from 1, which older versions don't offer.
kubeVersion: ">=1.27.0-0"
