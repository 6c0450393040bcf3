apiVersion: v2
name: cert-manager
description: cert-manager's three components and its webhook, for tests. ../build adds the CRDs.
version: 1.0.0
