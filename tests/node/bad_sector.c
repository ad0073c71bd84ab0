/* Preloaded, this makes the 512 bytes at offset $BAD_OFFSET of the file $BAD_FILE unreadable: a read
   that touches them fails with EIO. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#define REAL(name, ...) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))(__VA_ARGS__)

static int fails(int fd, off64_t at, size_t count) {
    struct stat opened, bad;
    off64_t sector = atoll(getenv("BAD_OFFSET"));
    if (fstat(fd, &opened) || stat(getenv("BAD_FILE"), &bad)) return 0;
    if (opened.st_dev != bad.st_dev || opened.st_ino != bad.st_ino) return 0;
    if (at >= sector + 512 || at + (off64_t)count <= sector) return 0;
    errno = EIO;
    return 1;
}

ssize_t pread64(int fd, void *bytes, size_t count, off64_t at) {
    return fails(fd, at, count) ? -1 : REAL(pread64, fd, bytes, count, at);
}

ssize_t read(int fd, void *bytes, size_t count) {
    return fails(fd, lseek64(fd, 0, SEEK_CUR), count) ? -1 : REAL(read, fd, bytes, count);
}

ssize_t copy_file_range(int from, off64_t *at, int to, off64_t *to_at, size_t count, unsigned flags) {
    if (fails(from, at ? *at : lseek64(from, 0, SEEK_CUR), count)) return -1;
    return REAL(copy_file_range, from, at, to, to_at, count, flags);
}
