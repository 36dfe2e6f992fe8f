"""Creates files that are hard to copy, or describes a directory for diff: files.py create|describe DIRECTORY"""

import hashlib
import os
import stat
import sys
from pathlib import Path


def create() -> None:
    Path("index.html").write_text("Welcome\n")
    Path("private/empty").mkdir(parents=True)
    Path("private/random").write_bytes(os.urandom(2 << 20))
    Path(os.fsdecode(b"not UTF-8 \xff\n")).write_text("odd name")
    with open("sparse", "wb") as file:
        file.seek(16 << 20)
        file.write(b"end")
    os.link("private/random", "hard link")
    os.symlink("../../outside", "symbolic link")
    os.mkfifo("pipe")
    for name, mode in [("private/random", 0o4750), ("private", 0o2770)]:
        os.chown(name, 1234, 5678)
        os.chmod(name, mode)
        os.setxattr(name, "user.color", b"red\0")
        os.utime(name, ns=(0, 1_600_000_000_123_456_789))


def describe() -> None:
    for path in [Path(), *sorted(Path().rglob("*"))]:
        info = path.lstat()
        facts: list[object] = [str(path), stat.filemode(info.st_mode), info.st_uid, info.st_gid]
        if path.is_symlink():
            facts.append(os.readlink(path))
        else:
            facts += [info.st_mtime_ns, *((name, os.getxattr(path, name)) for name in sorted(os.listxattr(path)))]
        if stat.S_ISREG(info.st_mode):
            facts += [info.st_nlink, hashlib.sha256(path.read_bytes()).hexdigest()]
        print(ascii(facts))


os.chdir(sys.argv[2])
{"create": create, "describe": describe}[sys.argv[1]]()
