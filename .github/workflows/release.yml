# A tag such as v0.1.0 runs all checks, builds the packages and attaches them to a draft release.
name: release
on:
  push:
    tags: ["v[0-9]*"]
permissions: {}
jobs:
  test:
    uses: ./.github/workflows/test.yml
    permissions:
      contents: read
  release:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@d35c59abb061a4a6fb18e82ac0862c26744d6ab5 # v5.5.0
        with:
          go-version: "1.26"
          check-latest: true
          cache: false
      - run: deploy/release
        env:
          MAINTAINER: ${{ vars.MAINTAINER }}
      - name: Check the packages
        run: |
          sudo apt-get update
          sudo apt-get install -y --no-install-recommends lintian
          lintian --fail-on error dist/*.deb
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "Built with $(go env GOVERSION). See CHANGELOG.md." dist/*
