name: Site and workflows

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  actionlint:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - uses: docker://rhysd/actionlint:1.7.12

  site:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - run: npm run docs -- site build --base "/${GITHUB_REPOSITORY#*/}/"
      - uses: actions/upload-pages-artifact@v4
        with:
          path: docs/.vitepress/dist

  pages:
    if: github.event_name == 'push' && github.event.repository.has_pages
    needs: site
    runs-on: ubuntu-24.04
    environment: github-pages
    permissions:
      pages: write
      id-token: write
    steps:
      - uses: actions/deploy-pages@v4
