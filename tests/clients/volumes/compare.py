"""compare.py SEED CALLS change|read EXPECTED ACTUAL: makes the same random calls in two directories.

Fails at the first call whose results or errors differ. Prints the number of calls of the kind that has succeeded least.
"""
import collections, ctypes, errno, fcntl, os, random, stat, sys

libc = ctypes.CDLL(None, use_errno=True)
SIZES = [0, 0, 1, 5, 100, 4096, 70000]
ATTRIBUTES = ["user.a", "user.b", "trusted.a", "unknown.a"]


def checked(result):
    if result < 0:
        raise OSError(ctypes.get_errno(), "")
    return result


def with_buffer(function, size, *texts):
    buffer = ctypes.create_string_buffer(size)
    length = checked(function(*map(os.fsencode, texts), buffer, ctypes.c_size_t(size)))
    # File systems list attributes in any order.
    return length, sorted(buffer.raw[:length].split(b"\0"))


def with_file(path, flags, work):
    file = os.open(path, flags | os.O_NONBLOCK, 0o640)
    try:
        return work(file)
    finally:
        os.close(file)


def status(found):
    common = oct(found.st_mode), found.st_uid, found.st_gid
    return common if stat.S_ISDIR(found.st_mode) else (*common, found.st_size, found.st_nlink)


def allocate(file, mode, offset, length):
    return checked(libc.fallocate(file, mode, ctypes.c_long(offset), ctypes.c_long(length)))


def draw(choose):
    """The reading and the changing calls, with the same random arguments."""
    path, other = ("/".join(choose("abcdef") for _ in range(choose([1, 1, 2, 2, 3]))) for _ in range(2))
    size, offset, attribute, variant = choose(SIZES), choose(SIZES), choose(ATTRIBUTES), choose(range(3))
    data = choose([b"x", b"y"]) * size
    flags = os.O_RDWR | choose([0, os.O_CREAT, os.O_CREAT | os.O_EXCL, os.O_TRUNC, os.O_APPEND, os.O_NOFOLLOW])
    mode = choose([0o600, 0o755, 0o2775, 0o4755, 0o1777])
    reads = {
        "stat": lambda: status(os.stat(path, follow_symlinks=variant == 0)),
        "list": lambda: sorted((entry.name, entry.is_symlink()) for entry in os.scandir(os.path.dirname(path) or ".")),
        "read": lambda: with_file(path, os.O_RDONLY, lambda file: os.pread(file, size, offset)),
        "readlink": lambda: with_buffer(libc.readlink, size, path),
        "getxattr": lambda: with_buffer(libc.lgetxattr, size, path, attribute),
        "listxattr": lambda: with_buffer(libc.llistxattr, size, path),
    }
    changes = {
        "write": lambda: with_file(path, flags, lambda file: (os.pwrite(file, data, offset), status(os.fstat(file)))),
        "read deleted": lambda: with_file(path, os.O_RDONLY, lambda file: (os.unlink(path), os.pread(file, size, 0))),
        "fallocate": lambda: with_file(path, flags, lambda file: allocate(file, [0, 1, 3][variant], offset, size)),
        "fsync": lambda: with_file(path, os.O_RDONLY, os.fsync),
        "lock": lambda: with_file(path, flags, lambda file: fcntl.lockf(file, fcntl.LOCK_EX, size, offset)),
        "truncate": lambda: os.truncate(path, size),
        "mkdir": lambda: os.mkdir(path, mode),
        "mknod": lambda: os.mknod(path, mode | (stat.S_IFREG if variant else stat.S_IFIFO)),
        "symlink": lambda: os.symlink(other, path),
        "link": lambda: os.link(other, path, follow_symlinks=False),
        "rename": lambda: checked(libc.renameat2(-100, path.encode(), -100, other.encode(), variant)),
        "unlink": lambda: os.unlink(path),
        "rmdir": lambda: os.rmdir(path),
        "chmod": lambda: os.chmod(path, mode),
        "chown": lambda: os.lchown(path, variant - 1, size - 1),
        "utime": lambda: (os.utime(path, ns=(offset, size)), os.stat(path).st_mtime_ns),
        "setxattr": lambda: os.setxattr(path, attribute, data[:200], variant, follow_symlinks=False),
        "removexattr": lambda: os.removexattr(path, attribute, follow_symlinks=False),
    }
    return reads, changes, (path, other, size, offset, attribute, variant, flags, oct(mode))


def outcome(directory, call):
    os.chdir(directory)
    try:
        return "done", call()
    except OSError as error:
        return errno.errorcode[error.errno], None


seed, count, kind, *directories = sys.argv[1:]
choose, succeeded = random.Random(seed).choice, collections.Counter()
for number in range(int(count)):
    calls, changes, arguments = draw(choose)
    if kind == "change":
        calls.update(changes)
    name = choose(list(calls))
    expected, actual = (outcome(directory, calls[name]) for directory in directories)
    if expected != actual:
        sys.exit(f"call {number}, {name} with {arguments}: {actual!s:.200} instead of {expected!s:.200}")
    succeeded[name] += expected[0] == "done"
print(min(succeeded.values()))
