"""Changes the directory `data` in all the ways that a backup must follow. With a directory, describes its files instead."""

import hashlib
import itertools
import mmap
import os
import shutil
import sqlite3
import stat
import sys
import time
from pathlib import Path


def describe():
    for path in sorted(Path().rglob("*")):
        if path.name == "gate":
            continue
        info = path.lstat()
        facts = [bytes(path), info.st_mode, info.st_uid, info.st_gid, info.st_nlink, info.st_mtime_ns]
        if path.is_symlink():
            facts.append(path.readlink())
        else:
            facts += [(name, os.getxattr(path, name)) for name in sorted(os.listxattr(path))]
        if stat.S_ISREG(info.st_mode):
            facts.append(hashlib.sha256(path.read_bytes()).hexdigest())
        print(facts)


def change_tree(count):
    path = Path(f"entry-{count % 7}")
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    path.unlink(missing_ok=True)
    if count % 5 == 0:
        (path / "below").mkdir(parents=True)
        (path / "below" / os.fsdecode(b"\xff")).write_text(str(count))
    elif count % 5 == 1:
        path.symlink_to("left")
    elif count % 5 == 2:
        os.link("resized", path)
    elif count % 5 == 3:
        os.mkfifo(path)
    else:
        path.write_text(str(count))
        os.setxattr(path, "user.count", b"%d" % count)
    os.lchown(path, 1000 + count % 11, 1000)
    with open("resized", "wb") as file:
        file.seek(count % 13 * 70_000)
        file.write(b"%d" % count)
    # The files in them keep their times.
    for source, target in [("left", "spare"), ("right", "left"), ("spare", "right")]:
        os.rename(source, target)


def write():
    for name in ["left", "right"]:
        Path(name).mkdir()
        Path(name, "name").write_text(name)
    descriptor = os.open("mapped", os.O_RDWR | os.O_CREAT)
    os.ftruncate(descriptor, 64 << 20)
    mapped = mmap.mmap(descriptor, 0)
    database = sqlite3.connect("bank.db")
    database.executescript("PRAGMA journal_mode=WAL; PRAGMA wal_autocheckpoint=20; CREATE TABLE moves (amount, note UNIQUE)")
    for count in itertools.count():
        mapped[:8] = mapped[-8:] = count.to_bytes(8, "little")
        with database:
            database.executemany("INSERT INTO moves VALUES (?, randomblob(100))", [(count,), (-count,)])
        change_tree(count)
        time.sleep(0.005)


os.chdir(sys.argv[1] if sys.argv[1:] else "data")
if sys.argv[1:]:
    describe()
else:
    write()
