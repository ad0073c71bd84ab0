# Builds and publishes a release when a tag such as v0.9.0 is pushed, once CI and the long suites
# have passed on that commit.
#
# The `release` environment must be a trusted publisher of ratequeue and ratequeue-server on PyPI and
# of ratequeue on npm. It also needs the variables IMAGE_REGISTRY and IMAGE_NAME and the secrets
# IMAGE_USER and IMAGE_PASSWORD.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  nightly:
    uses: ./.github/workflows/nightly.yml

  macos:
    uses: ./.github/workflows/macos.yml
    with:
      profile: release

  build:
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check that the tag is the version
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Build
        run: scripts/dist/build.sh
      - name: Test the packages
        run: |
          sudo scripts/dist/check.sh
          scripts/dist/check-wheels.sh
      - name: Build the image
        env:
          ARCH: ${{ matrix.arch }}
        run: |
          docker build -f deploy/Containerfile --build-context build=target/dist -t "ratequeue:$ARCH" .
          docker run --rm "ratequeue:$ARCH" --version
          docker save -o "target/dist/out/image-$ARCH.tar" "ratequeue:$ARCH"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.arch }}
          path: target/dist/out

  publish:
    needs: [ci, nightly, macos, build]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: write
      id-token: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          path: artifacts
      - name: Collect the files
        run: |
          mkdir files wheels
          cp artifacts/arm64/* files/
          cp artifacts/amd64/* files/
          cp artifacts/*-apple-darwin/* files/
          mv files/image-*.tar .
          cp files/*.whl wheels/
          cd files && rm SHA256SUMS && sha256sum -- * > ../sums && mv ../sums SHA256SUMS
      - name: Publish the binaries
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes "See CHANGELOG.md." files/*
      - name: Publish the wheels
        uses: pypa/gh-action-pypi-publish@release/v1
        with:
          packages-dir: wheels
      - uses: actions/setup-node@v4
        with:
          node-version: 24
      - name: Publish the npm package
        run: npm publish ./files/ratequeue-*.tgz
      - name: Publish the image
        env:
          REGISTRY: ${{ vars.IMAGE_REGISTRY }}
          NAME: ${{ vars.IMAGE_NAME }}
          IMAGE_USER: ${{ secrets.IMAGE_USER }}
          IMAGE_PASSWORD: ${{ secrets.IMAGE_PASSWORD }}
        run: |
          image="$REGISTRY/$NAME:${GITHUB_REF_NAME#v}"
          docker login "$REGISTRY" --username "$IMAGE_USER" --password-stdin <<< "$IMAGE_PASSWORD"
          for arch in amd64 arm64; do
            docker load -i "image-$arch.tar"
            docker tag "ratequeue:$arch" "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
