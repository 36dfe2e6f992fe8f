# shellcheck shell=bash
# Sourced by the scripts that run tests, after deploy/env.sh. Installs what the tests need, and lists skipped tests.
# A missing prerequisite is an error, unless KYBERN_ALLOW_SKIPS=1.

# Tests append to KYBERN_SKIP_LOG (see crates/prerequisites). The outermost script starts the log and prints it.
owns_skip_log=
if [ -z "${KYBERN_SKIP_LOG:-}" ]; then
  export KYBERN_SKIP_LOG=$KYBERN_CACHE/skipped-tests
  owns_skip_log=1
  mkdir -p "$KYBERN_CACHE"
  : >"$KYBERN_SKIP_LOG"
fi

# Adds a line to the list of skipped tests: TEXT
record_skip() { echo "$1" >>"$KYBERN_SKIP_LOG"; }

# Ends a successful run with the list of skipped tests, or with "all green" if there are none.
report_success() {
  [ -n "$owns_skip_log" ] || return 0
  if [ -s "$KYBERN_SKIP_LOG" ]; then
    say "no test failed in $SECONDS s, but these were skipped:"
    sort -u "$KYBERN_SKIP_LOG" | sed 's/^/    /'
  else
    say "all green in $SECONDS s"
  fi
}

# Stops the run, unless skipping is allowed: PREREQUISITE
report_missing() {
  [ "${KYBERN_ALLOW_SKIPS:-}" = 1 ] ||
    die "cannot provide $1; see above, or set KYBERN_ALLOW_SKIPS=1 to skip the tests that need it"
  say "cannot provide $1; the tests that need it are skipped" >&2
}

# Exports a variable with the output of a command, unless it is already set: VARIABLE COMMAND...
provide() {
  local variable=$1 value
  shift
  if [ -n "${!variable:-}" ]; then
    export "${variable?}"
  elif value=$("$@"); then
    export "$variable=$value"
  else
    report_missing "$variable"
  fi
}

# Installs a Debian package unless a command succeeds: PACKAGE COMMAND...
provide_package() {
  local package=$1
  shift
  "$@" >/dev/null 2>&1 || (install_packages "$package" >&2) || report_missing "the package $package"
}

provide_node() {
  provide_package nodejs node --version
  provide_package npm npm --version
}

provide_python() {
  provide_package python3-venv python3 -c 'import ensurepip'
  provide_package python3-pip python3 -c 'import pip'
}

# Unpacks Debian packages into the cache, once, and prints the directory with their programs: NAME PACKAGE...
debian_programs() {
  local directory=$KYBERN_CACHE/$1 partial=$KYBERN_CACHE/$1.partial package
  shift
  if [ ! -d "$directory/usr/bin" ]; then
    rm -rf "$directory" "$partial" && mkdir -p "$partial" && cd "$partial" || return
    apt-get download -qq "$@" 2>/dev/null || { apt-get update -qq && apt-get download -qq "$@"; } >&2 || return
    for package in ./*.deb; do dpkg -x "$package" . && rm "$package" || return; done
    mv "$partial" "$directory" || return
  fi
  echo "$directory/usr/bin"
}

# Installs packages from PyPI into the cache, once, and prints the directory with their programs: NAME REQUIREMENT...
python_programs() {
  local directory=$KYBERN_CACHE/$1
  shift
  if [ "$(cat "$directory/requirements.txt" 2>/dev/null)" != "$(printf '%s\n' "$@")" ]; then
    python3 -m venv "$directory" >&2 || return
    "$directory/bin/pip" install --quiet --disable-pip-version-check "$@" >&2 || return
    printf '%s\n' "$@" >"$directory/requirements.txt"
  fi
  echo "$directory/bin"
}

# Prints the path of one program in the directory that a command prints: PROGRAM COMMAND...
program_in() {
  local directory
  directory=$("${@:2}") && echo "$directory/$1"
}

# Prints the path of kubectl 1.33 or later: this machine's, or else one from conda-forge.
recent_kubectl() {
  local program minor directory=$KYBERN_CACHE/kubectl-conda
  for program in "$(kubectl_path)" "$directory/bin/kubectl"; do
    minor=$("$program" version --client 2>/dev/null | sed -n 's/^Client Version:.*v1\.\([0-9]*\)\..*/\1/p')
    if [ "${minor:-0}" -ge 33 ]; then echo "$program" && return; fi
  done
  command -v micromamba >/dev/null || die "install kubectl 1.33 or later, or micromamba to get it from conda-forge"
  micromamba create --yes --quiet --prefix "$directory" --override-channels --channel conda-forge \
    'kubernetes-client=1.34' >&2 && echo "$directory/bin/kubectl"
}

# Installs cargo-deny into the cache, once, and prints the directory with it. Building it takes minutes, so conda-forge's
# build is preferred.
cargo_deny_directory() {
  local directory=$KYBERN_CACHE/cargo-deny version=0.19.0
  if [ -x "$directory/bin/cargo-deny" ]; then
    :
  elif command -v micromamba >/dev/null; then
    micromamba create --yes --quiet --prefix "$directory" --override-channels --channel conda-forge \
      "cargo-deny=$version" >&2 || return
  else
    cargo install --quiet --locked --debug --root "$directory" "cargo-deny@$version" >&2 || return
  fi
  echo "$directory/bin"
}

provide_cargo_deny() {
  local directory
  command -v cargo-deny >/dev/null && return
  directory=$(cargo_deny_directory) || die "cannot install cargo-deny; see above"
  PATH=$PATH:$directory
}
