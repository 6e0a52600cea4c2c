# Each push and pull request runs all steps of .ci/run, as parallel jobs. So does a release.
name: test
on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:
permissions:
  contents: read
jobs:
  check:
    name: ${{ matrix.steps }}
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        steps:
          - format install build generate
          - analyze stripe
          - install unit
          - install race
          - faults
          - storage
          - provider
          - peers
          - clients
          - guides
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with:
          persist-credentials: false
      - uses: actions/cache@5a3ec84eff668545956fd18022155c47e93e2684 # v4.2.3
        with:
          path: ${{ runner.temp }}/go
          key: go-${{ matrix.steps }}-${{ hashFiles('**/go.sum', '.ci/common') }}
      - name: Get micromamba, which installs Garage
        run: |
          "$CONDA/bin/conda" create -q -y -p "$RUNNER_TEMP/mamba" --override-channels -c conda-forge micromamba
      # The tests need Debian's packages, and root with namespaces, cgroups and FUSE.
      - name: Run the steps
        env:
          STEPS: ${{ matrix.steps }}
        run: |
          docker run --rm --init --privileged --env CI --env STEPS --env GOCACHE=/go/cache \
            --volume /tmp --volume "$PWD:/checkout:ro" --volume "$RUNNER_TEMP/go:/go" \
            --volume "$RUNNER_TEMP/mamba/bin/micromamba:/usr/local/bin/micromamba:ro" \
            golang:1.26-bookworm bash -ec 'cp -r /checkout /src; cd /src; .ci/run $STEPS; chmod -R a+rX /go'
