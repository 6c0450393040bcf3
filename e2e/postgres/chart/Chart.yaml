apiVersion: v2
name: cloudnative-pg
version: 0.0.0
description: CloudNativePG's release manifest, with those values of its chart that docs/examples/shop sets
