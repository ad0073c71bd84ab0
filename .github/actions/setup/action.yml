name: setup
description: Installs the tools that scripts/setup.sh cannot get from Ubuntu's packages.

runs:
  using: composite
  steps:
    - uses: actions/setup-node@v4
      with:
        node-version: 20
    - uses: taiki-e/install-action@v2
      with:
        tool: cargo-nextest
    # For actionlint, cargo-deny and Kubernetes.
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - name: Use the runner's Chrome, because Ubuntu's Chromium is a snap
      shell: bash
      run: echo "CHROMIUM=$(command -v google-chrome)" >> "$GITHUB_ENV"
