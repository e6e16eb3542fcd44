# Builds the packages for a tag such as v0.3.0, and attaches them with their checksums to its release if the tests pass.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml

  package:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      matrix:
        target:
          - x86_64-unknown-linux-gnu
          - aarch64-unknown-linux-gnu
          - x86_64-apple-darwin
          - aarch64-apple-darwin
    env:
      TARGET: ${{ matrix.target }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check that the tag names this version
        run: |
          grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml ||
            { echo "error: Cargo.toml has another version than the tag $GITHUB_REF_NAME" >&2; exit 1; }
      - name: Install the tools
        run: |
          # shellcheck source=.ci/cross-tools
          source .ci/cross-tools
          rustup toolchain install "$rust_version" --profile minimal --target "$TARGET"
          rustup default "$rust_version"
          python3 -m venv "$RUNNER_TEMP/tools"
          "$RUNNER_TEMP/tools/bin/pip" install "${zig_packages[@]}"
          echo "$RUNNER_TEMP/tools/bin" >>"$GITHUB_PATH"
      - run: .ci/package --target "$TARGET"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.target }}
          path: target/dist/*
          if-no-files-found: error

  publish:
    needs: [test, package]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - name: Attach the files
        run: |
          sha256sum platformd* >SHA256SUMS
          case $GITHUB_REF_NAME in *-*) prerelease=true ;; *) prerelease=false ;; esac
          gh release view "$GITHUB_REF_NAME" >/dev/null 2>&1 ||
            gh release create "$GITHUB_REF_NAME" --verify-tag --prerelease="$prerelease" --notes "See CHANGELOG.md."
          gh release upload "$GITHUB_REF_NAME" --clobber platformd* SHA256SUMS
