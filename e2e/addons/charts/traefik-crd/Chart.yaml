apiVersion: v2
name: traefik-crd
description: The kinds that Traefik 3.7 watches, without their schemas.
version: 1.0.0
