# Builds the site, and publishes it from main. CONTRIBUTING.md lists what the owner must set up first.
name: Documentation

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency: docs-${{ github.ref }}  # an older build must not replace a newer one

jobs:
  build:
    runs-on: ubuntu-latest
    container: python:3.11-bookworm
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install
        run: python -m pip install --requirement tests/environment.txt
      - name: Build  # -d keeps Sphinx's cache out of the site
        run: sphinx-build -n -W -c docs -d build/doctrees . build/docs
      - uses: actions/upload-pages-artifact@v4
        with:
          path: build/docs

  publish:
    if: github.event_name == 'push'
    needs: build
    runs-on: ubuntu-latest
    timeout-minutes: 10
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    permissions:
      pages: write
      id-token: write
    steps:
      - id: deployment
        uses: actions/deploy-pages@v4
