apiVersion: v2
name: vmagent
description: Sends each node's metrics to a central receiver, and queues them on disk during an outage.
version: 1.0.0
