apiVersion: v2
name: traefik
description: Traefik, with the names, ports, permissions and defaults of its own chart, and a few of its values.
version: 1.0.0
