name: Set up the runner
description: Frees disk space, and lets root use the checkout.
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        sudo rm -rf /usr/local/lib/android /usr/share/dotnet /root/.rustup /root/.cargo
        sudo git config --system --add safe.directory "$PWD"
