# The documentation site. `make docs` builds it into build/site with Debian's mkdocs-material.
site_name: Muster
site_description: Zero-touch, self-healing K3s clusters for the edge
repo_url: https://github.com/muster-edge/muster
edit_uri: edit/main/docs/
site_dir: build/site
strict: true
hooks: [hack/docs/hooks.py]
extra_css: [extra.css]

theme:
  name: material
  font: false # no fonts from third parties
  icon: {logo: material/hexagon-multiple}
  features: [navigation.tabs, navigation.sections, navigation.top, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: teal
      toggle: {icon: material/weather-night, name: Switch to dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: teal
      toggle: {icon: material/weather-sunny, name: Switch to light mode}

markdown_extensions:
  - footnotes
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3
      # GitHub's anchors, so that a link works both in the repository and on the site.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

nav:
  - Overview:
      - index.md
      - requirements.md
      - support-matrix.md
      - comparison.md
      - glossary.md
      - CHANGELOG.md
  - Tutorials:
      - tutorials/quick-start.md
      - tutorials/fleet.md
  - Guides:
      - Install:
          - guides/install.md
          - guides/existing-linux.md
          - guides/virtual-machines.md
          - guides/raspberry-pi.md
          - guides/test-hardware.md
          - guides/os-image.md
          - guides/migrate-from-kairos.md
      - Configure:
          - guides/configuration.md
          - guides/k3s.md
          - guides/networking.md
          - guides/high-availability.md
          - guides/workload-failover.md
          - guides/encryption.md
          - examples/README.md
      - Access:
          - guides/remote-access.md
          - guides/access.md
      - Upgrade and operate:
          - guides/rollouts.md
          - guides/upgrade.md
          - guides/operations.md
          - guides/nodes.md
          - guides/shutdown.md
          - guides/monitoring.md
      - Run applications:
          - guides/helm-and-flux.md
          - guides/applications.md
          - guides/storage.md
          - guides/data-disk.md
      - Back up and repair:
          - guides/backup.md
          - examples/shop-backups.md
          - guides/troubleshooting.md
          - guides/debug-node.md
          - guides/remote-repair.md
      - Fleets:
          - guides/fleet.md
  - Reference:
      - reference/cli.md
      - Configuration reference: reference/configuration.md
      - reference/bundle.md
      - reference/release.md
      - reference/conditions.md
      - reference/metrics.md
      - reference/lab.md
      - Kairos compatibility: reference/kairos.md
      - Internals:
          - reference/protocol.md
          - reference/os.md
          - reference/controllers.md
          - reference/dependencies.md
          - reference/benchmarks.md
  - Explanation:
      - explanation/architecture.md
      - explanation/two-masters.md
      - explanation/health.md
      - explanation/threat-model.md
      - explanation/k3s.md
