# Sourced by scripts that need a minimal Debian root file system: Debian 12, or the release named in `$suite`.
# Packages come from this machine's own apt sources. The tree in `$tree` is removed when the script exits.
suite=${suite:-bookworm}
[ "$(id -u)" = 0 ] || die "root is needed for debootstrap and chroot"
command -v debootstrap >/dev/null || install_packages debootstrap debian-archive-keyring
mkdir -p "$KYBERN_CACHE"
tree=$(mktemp -d "$KYBERN_CACHE/tree.XXXXXX")
mounts=()
remove_tree() {
  for m in "${mounts[@]}"; do umount -l "$tree$m" 2>/dev/null || true; done
  # Never delete files through a mount that is still active.
  grep -q " $tree/" /proc/self/mountinfo && die "$tree still has mounts; not removed"
  rm -rf "$tree"
}
trap remove_tree EXIT
bind() { mkdir -p "$tree$2"; mount --bind "$1" "$tree$2"; mounts=("$2" "${mounts[@]}"); }

in_tree() { with_tree_environment chroot "$tree" "$@"; }

# Runs a command with only this machine's proxy and package registry settings.
with_tree_environment() {
  # shellcheck disable=SC2046
  env -i HOME=/root PATH=/root/.cargo/bin:/usr/sbin:/usr/bin:/sbin:/bin LANG=C.UTF-8 DEBIAN_FRONTEND=noninteractive \
    $(env | grep -iE '^(https?|no|all)_proxy=|^(CARGO|NODE_EXTRA|PIP|SSL)_[A-Z_]*=' | grep -vE '^CARGO_(HOME|TARGET_DIR|MANIFEST)' || true) \
    "$@"
}

mirror=$(debian_mirror)
[ -n "$mirror" ] || die "no package source is configured in /etc/apt"
say "creating a minimal Debian tree ($suite)"
debootstrap --variant=minbase "$suite" "$tree" "$mirror" >"$tree.log" 2>&1 || { tail -n 5 "$tree.log"; die "debootstrap failed"; }
rm -f "$tree.log"
rm -f "$tree/etc/apt/sources.list"
cp -rL /etc/apt/. "$tree/etc/apt/"
host_suite=$(. /etc/os-release && echo "$VERSION_CODENAME")
for file in "$tree"/etc/apt/sources.list "$tree"/etc/apt/sources.list.d/*; do
  if grep -qsF "$mirror" "$file"; then sed -i "s/\b$host_suite\b/$suite/g" "$file"; else rm -f "$file"; fi
done
if ! is_debian; then
  # Another distribution's settings call programs that the tree lacks.
  find "$tree/etc/apt/apt.conf.d" -type f ! -exec grep -qi proxy {} \; -delete
  printf 'deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] %s main\n' \
    "$mirror $suite" "$mirror-security $suite-security" >"$tree/etc/apt/sources.list"
fi
[ -f /etc/resolv.conf ] && cp -L /etc/resolv.conf "$tree/etc/resolv.conf"
[ -f /etc/hosts ] && cp -L /etc/hosts "$tree/etc/hosts"
mkdir -p "$tree/usr/local/share/ca-certificates" "$tree/etc/ssl/certs"
cp -rL /etc/ssl/certs/. "$tree/etc/ssl/certs/"
bind /proc /proc
bind /dev /dev
