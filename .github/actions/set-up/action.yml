name: Set up the runner
description: Frees disk space, and gives root the Rust toolchain that rust-toolchain.toml names.
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        sudo rm -rf /usr/local/lib/android /usr/share/dotnet /root/.rustup /root/.cargo
        rustup toolchain install
        sudo ln -s "$HOME/.rustup" /root/.rustup
        sudo ln -s "$HOME/.cargo" /root/.cargo
        sudo git config --system --add safe.directory "$PWD"
