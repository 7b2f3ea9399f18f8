/* A disk that is slower than any event loop: each sync, read and deletion of a file waits until `ticks` has grown. A call
   that holds the GIL, or a lock that the loop needs, would wait for ever, so it ends the process instead. */

#include <fcntl.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

#define PATIENCE_MS 30000

/* Python sets `ticks` through ctypes. While it is 0, nothing waits. */
volatile long ticks, waits_count;

static void wait_for_ticks(const char *call) {
    long first = ticks;
    waits_count += first != 0;
    for (int waited_ms = 0; first && ticks && ticks < first + 2; waited_ms++) {
        if (waited_ms == PATIENCE_MS) {
            fprintf(stderr, "%s has stopped the event loop\n", call);
            _exit(1);
        }
        usleep(1000);
    }
}

int fsync(int file) {
    wait_for_ticks("fsync");
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    wait_for_ticks("fdatasync");
    return syscall(SYS_fdatasync, file);
}

int unlink(const char *path) {
    wait_for_ticks("unlink");
    return syscall(SYS_unlinkat, AT_FDCWD, path, 0);
}

ssize_t pread(int file, void *buffer, size_t count, off_t offset) {
    wait_for_ticks("pread");
    return syscall(SYS_pread64, file, buffer, count, offset);
}

ssize_t pread64(int file, void *buffer, size_t count, off_t offset) {
    return pread(file, buffer, count, offset);
}
