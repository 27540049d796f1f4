name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/full.yml

  # This job runs the dependencies' code, so it has no right to publish.
  build:
    needs: test
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: azure/setup-helm@v4

      - name: Compare the tag with the package and the changelog
        run: |
          version=${GITHUB_REF_NAME#v}
          test "$(jq -r .version packages/server/package.json)" = "$version"
          awk -v heading="## $version" '/^## / { found = $0 == heading; next } found' CHANGELOG.md >notes.txt
          test -s notes.txt
          echo "VERSION=$version" >>"$GITHUB_ENV"
          echo "IMAGE=ghcr.io/${GITHUB_REPOSITORY,,}" >>"$GITHUB_ENV"

      - name: Build the package, the image and the chart
        run: |
          # npm's provenance needs the repository's address.
          npm pkg set -w packages/server repository.type=git \
            "repository.url=git+$GITHUB_SERVER_URL/$GITHUB_REPOSITORY.git"
          # The published README links to the documentation of its own version.
          sed -i "s|](dist/docs/|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/|g" packages/server/README.md
          node scripts/pack.mjs understudy-packages
          docker build -f packaging/docker/Dockerfile -t "$IMAGE:$VERSION" .
          test "$(docker run --rm --entrypoint understudy "$IMAGE:$VERSION" --version)" = "$VERSION"
          yq -i '.image.repository = strenv(IMAGE)' packaging/helm/understudy/values.yaml
          helm package packaging/helm/understudy --version "$VERSION" --app-version "$VERSION"
          docker save --output image.tar "$IMAGE:$VERSION"

      - uses: actions/upload-artifact@v4
        with:
          name: release
          if-no-files-found: error
          path: |
            *.tgz
            understudy-packages/*.tgz
            image.tar
            notes.txt

  # This job only uploads what was built. It has no checkout, and installs no package.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
      id-token: write
    steps:
      - uses: actions/setup-node@v5
        with:
          node-version: 26
          registry-url: https://registry.npmjs.org
      - uses: azure/setup-helm@v4
      - uses: actions/download-artifact@v5
        with:
          name: release
          path: release

      - name: Publish
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
          NODE_AUTH_TOKEN: ${{ secrets.NPM_TOKEN }}
        run: |
          VERSION=${GITHUB_REF_NAME#v} IMAGE=ghcr.io/${GITHUB_REPOSITORY,,}
          docker load --input release/image.tar
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker push "$IMAGE:$VERSION"
          helm push "release/understudy-$VERSION.tgz" "oci://$IMAGE/charts"
          for tarball in ./release/understudy-packages/*.tgz; do
            npm publish "$tarball" --ignore-scripts --provenance --access public
          done
          gh release create "$GITHUB_REF_NAME" --notes-file release/notes.txt release/*.tgz release/understudy-packages/*.tgz
