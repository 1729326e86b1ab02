name: Release

# docs/internals/releasing.md describes the repository's settings, and what to do after a failure.
on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

env:
  REGISTRY: ${{ vars.REGISTRY }}
  REPOSITORY_URL: ${{ github.server_url }}/${{ github.repository }}

jobs:
  tests:
    uses: ./.github/workflows/tests.yml

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - &checkout
        uses: actions/checkout@v6
        with:
          fetch-depth: 0 # This includes the tags of other releases.
          persist-credentials: false
      - name: Refuse to replace a published release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          published=$(gh release list --exclude-drafts --json tagName --jq '.[].tagName')
          if grep -Fx "$GITHUB_REF_NAME" <<< "$published"; then
            echo "::error::$GITHUB_REF_NAME is already published. Release a new version."
            exit 1
          fi
      - &python
        uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - &helm
        uses: azure/setup-helm@v5
        with:
          version: v4.3.0 # Before 4.2.4, some registries refuse the first push of a chart.
      - run: make release TAG="$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v7
        with:
          name: dist
          path: dist
          if-no-files-found: error
          overwrite: true

  # Each architecture has its own runner, because QEMU lacks the locks that LMDB uses.
  image:
    strategy:
      matrix:
        include:
          - {arch: amd64, runner: ubuntu-24.04}
          - {arch: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - *checkout
      - *python
      - name: Build the image, and store a file through it
        run: |
          docker build --tag "dynamo-node:$ARCH" \
            --label "org.opencontainers.image.version=${GITHUB_REF_NAME#v}" \
            --label "org.opencontainers.image.revision=$GITHUB_SHA" \
            --label "org.opencontainers.image.source=$REPOSITORY_URL" .
          python3 -m tools.release.smoke "dynamo-node:$ARCH"
          docker save --output image.tar "dynamo-node:$ARCH"
      - uses: actions/upload-artifact@v7
        with:
          name: image-${{ matrix.arch }}
          path: image.tar
          overwrite: true

  # The jobs below publish what those above have tested. Settings turn off steps rather than jobs,
  # because GitHub skips every job that needs a skipped one.
  registry:
    needs: [tests, build, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - *checkout
      - *helm
      - &dist
        uses: actions/download-artifact@v8
        with:
          name: dist
          path: dist
      - uses: actions/download-artifact@v8
        with:
          pattern: image-*
      - name: Push the image and the chart
        if: vars.REGISTRY != ''
        env:
          REGISTRY_USER: ${{ secrets.REGISTRY_USER }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: |
          : "${REGISTRY_USER:?Set this secret.}" "${REGISTRY_PASSWORD:?Set this secret.}"
          image=$REGISTRY/dynamo-node:${GITHUB_REF_NAME#v}
          if ! helm show values dist/*.tgz | grep -Fx "image: $image"; then
            echo "::error::REGISTRY has changed since the chart was built. Re-run all jobs."
            exit 1
          fi
          login=(login "${REGISTRY%%/*}" --username "$REGISTRY_USER" --password-stdin)
          printenv REGISTRY_PASSWORD | docker "${login[@]}"
          printenv REGISTRY_PASSWORD | helm registry "${login[@]}"
          for arch in amd64 arm64; do
            docker load --input "image-$arch/image.tar"
            docker tag "dynamo-node:$arch" "$image-$arch"
            docker push "$image-$arch"
          done
          tags=(--tag "$image")
          if [ "$(git tag --list --sort=version:refname 'v[0-9]*' | tail -n 1)" = "$GITHUB_REF_NAME" ]; then
            tags+=(--tag "$REGISTRY/dynamo-node:latest")
          fi
          docker buildx imagetools create "${tags[@]}" "$image-amd64" "$image-arm64"
          helm push dist/*.tgz "oci://$REGISTRY"

  # This follows the registry, because a file on PyPI can never be replaced.
  pypi:
    needs: registry
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: pypi
    permissions:
      contents: read
      id-token: write
    steps:
      - *dist
      - run: mkdir packages && cp dist/*.whl dist/*.tar.gz packages
      - if: vars.PUBLISH_TO_PYPI == 'true'
        uses: pypa/gh-action-pypi-publish@release/v1
        with:
          packages-dir: packages
          skip-existing: true # A failed attempt may have uploaded one of the two files.

  # This comes last, so that its notes name only downloads that exist.
  publish:
    needs: pypi
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - *dist
      - name: Publish the files
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          IS_ON_PYPI: ${{ vars.PUBLISH_TO_PYPI == 'true' }}
        run: |
          version=${GITHUB_REF_NAME#v}
          {
            echo "See the [changelog]($REPOSITORY_URL/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
            if [ "$IS_ON_PYPI" = true ]; then
              echo "- Package on PyPI: \`dynamo-node==$version\`"
            fi
            if [ -n "$REGISTRY" ]; then
              echo "- Image: \`$REGISTRY/dynamo-node:$version\`"
              echo "- Chart: \`oci://$REGISTRY/dynamo --version $version\`. With \`--reuse-values\`, also set \`image\`."
            fi
          } > notes.md
          (cd dist && sha256sum --check SHA256SUMS)
          gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --title "$version" --notes-file notes.md
