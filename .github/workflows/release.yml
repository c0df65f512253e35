# Builds, tests and publishes a tag. CONTRIBUTING.md lists what the owner must set up first.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  thorough:
    uses: ./.github/workflows/thorough.yml

  build:
    runs-on: ubuntu-latest
    container: python:3.11-bookworm  # a newer glibc would raise the SQLite wheel's manylinux tag
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          python -m pip install --requirement tests/environment.txt
      - name: Run the README's examples and the demo from wheels
        run: python -m pytest -m long tests/systems/test_distributions.py
      - name: Build
        run: >-
          python -m tests.systems.distributions
          --tag "$GITHUB_REF_NAME" --repository "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
      - uses: actions/upload-artifact@v6
        with:
          name: dist
          path: dist

  publish:
    needs: [thorough, build]
    # One job per project, because PyPI lets a pending publisher create only one project.
    strategy:
      fail-fast: false
      matrix:
        project:
          [quorumkit, quorumkit_agent, quorumkit_balancer, quorumkit_patroni, quorumkit_sqlite]
    runs-on: ubuntu-latest
    timeout-minutes: 10
    environment: pypi-${{ matrix.project }}
    permissions:
      id-token: write  # trusted publishing, which needs no stored token
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: dist
          path: all
      - run: mkdir dist && mv all/${{ matrix.project }}-* dist
      - uses: pypa/gh-action-pypi-publish@release/v1
