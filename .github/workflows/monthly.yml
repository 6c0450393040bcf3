# Opens a pull request with the current patches of Debian and K3s. It neither merges nor releases.
# docs/reference/release.md lists the repository settings that it relies on.
name: monthly

on:
  schedule:
    - cron: "43 5 3 * *"
  workflow_dispatch:

permissions: {}

jobs:
  # The packages' scripts run as root here, so this job cannot write to the repository.
  debian:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container:
      image: debian:12
      options: --init --privileged # reap orphans; mounts
    permissions:
      contents: read
    outputs:
      packages: ${{ steps.list.outputs.packages }}
    steps:
      - name: Install prerequisites
        run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: List the packages that an image would get today
        id: list
        run: |
          root=$(deploy/os/base)
          packages=$(base64 -w0 "$root/usr/lib/muster/packages")
          echo "packages=$packages" >>"$GITHUB_OUTPUT"

  # This job can write, so it runs no action, and nothing that it downloads from another project.
  propose:
    needs: debian
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write # the branch
      pull-requests: write
    defaults:
      run:
        shell: bash # with pipefail
    steps:
      - run: gh repo clone "$GITHUB_REPOSITORY" . -- --depth 1 --branch "$GITHUB_REF_NAME"
        env:
          GH_TOKEN: ${{ github.token }}
      - run: base64 -d <<<"$PACKAGES" | deploy/release/refresh
        env:
          PACKAGES: ${{ needs.debian.outputs.packages }}
      - name: Open the pull request
        run: |
          git add --all
          if git diff --cached --quiet; then exit 0; fi
          branch=patches/$GITHUB_RUN_ID-$GITHUB_RUN_ATTEMPT
          git -c user.name='github-actions[bot]' -c user.email='41898282+github-actions[bot]@users.noreply.github.com' \
            commit --message "$TITLE"
          gh auth setup-git
          git push origin "HEAD:refs/heads/$branch"
          gh pr create --base "$GITHUB_REF_NAME" --head "$branch" --title "$TITLE" --body "$BODY"
        env:
          GH_TOKEN: ${{ github.token }}
          TITLE: "release: take the current patches of Debian and K3s"
          BODY: >-
            CI does not start by itself for a pull request that a workflow opened. Review the changes, and then approve
            its run. After the merge, tag a release. See "Monthly patches" in docs/reference/release.md.
