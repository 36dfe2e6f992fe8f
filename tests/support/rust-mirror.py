"""Serves this machine's rustup and Rust toolchain on loopback, in the layout that rustup downloads. Prints the URL.

Usage: rust-mirror.py SCRATCH-DIRECTORY
"""

import functools
import hashlib
import http.server
import io
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

COMPONENTS = ["rustc", "cargo", "rust-std", "clippy-preview", "rustfmt-preview"]


def rustc(*arguments):
    return subprocess.check_output(["rustc", *arguments], text=True).strip()


def write_checksum(path):
    checksum = hashlib.sha256(path.read_bytes()).hexdigest()
    Path(f"{path}.sha256").write_text(f"{checksum}  {path.name}\n")
    return checksum


def pack(sysroot, component, path):
    """Packs an installed component in rust-installer's format."""
    files = (sysroot / f"lib/rustlib/manifest-{component}").read_text()
    texts = {"rust-installer-version": "3\n", "components": f"{component}\n", f"{component}/manifest.in": files}
    with tarfile.open(path, "w:gz", compresslevel=0, dereference=True) as archive:
        for name, text in texts.items():
            entry = tarfile.TarInfo(f"package/{name}")
            entry.size = len(text)
            archive.addfile(entry, io.BytesIO(text.encode()))
        for line in files.splitlines():
            name = line.split(":", 1)[1]
            archive.add(sysroot / name, f"package/{component}/{name}")


def write_release(dist, url):
    host, version = rustc("--print", "host-tuple"), rustc("--version").split()[1]
    (dist / host).mkdir(parents=True)
    write_checksum(Path(shutil.copy(shutil.which("rustup"), dist / host / "rustup-init")))
    lines = ['manifest-version = "2"', 'date = "2000-01-01"', f"profiles.minimal = {COMPONENTS[:3]}"]
    lines += [f'renames.{name}.to = "{name}-preview"' for name in ["clippy", "rustfmt"]]
    for name in [*COMPONENTS, "rust"]:
        path = dist / f"{name}.tar.gz"
        path.touch()
        if name in COMPONENTS:
            pack(Path(rustc("--print", "sysroot")), f"{name}-{host}", path)
        lines += [f"[pkg.{name}]", f'version = "{version}"', f"[pkg.{name}.target.{host}]", "available = true"]
        lines += [f'url = "{url}/dist/{path.name}"', f'hash = "{write_checksum(path)}"']
    for name in COMPONENTS:
        lines += [f"[[pkg.rust.target.{host}.components]]", f'pkg = "{name}"', f'target = "{host}"']
    manifest = dist / f"channel-rust-{version}.toml"
    manifest.write_text("\n".join(lines))
    write_checksum(manifest)


handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=sys.argv[1])
server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler)
address = f"http://127.0.0.1:{server.server_port}"
write_release(Path(sys.argv[1], "dist"), address)
print(address, flush=True)
server.serve_forever()
