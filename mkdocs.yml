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
  # A page in this section mentions fleets only in its last paragraph. e2e/repo/readers_test.go checks that.
  - One site:
      - tutorials/quick-start.md
      - tutorials/first-year.md
      - Install:
          - guides/install.md
          - guides/existing-linux.md
          - guides/virtual-machines.md
          - guides/raspberry-pi.md
          - guides/test-hardware.md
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
          - guides/pod-security.md
          - guides/storage.md
          - guides/data-disk.md
      - Back up and repair:
          - guides/backup.md
          - guides/troubleshooting.md
          - guides/debug-node.md
          - guides/remote-repair.md
  - Appliances:
      - tutorials/appliance.md
      - guides/os-image.md
      - guides/applications.md
      - guides/publish-a-release.md
      - guides/migrate-from-kairos.md
  - Fleets:
      - tutorials/fleet.md
      - guides/fleet.md
      - guides/relays.md
      - examples/shop-application.md
      - examples/shop-backups.md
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
