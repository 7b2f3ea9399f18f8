/* Delays each pread of a process, which is how RocksDB reads its tables. The environment names a file that holds the
   delay in microseconds. */

#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

static volatile const long *delay_us;

__attribute__((constructor)) static void begin(void) {
    int file = open(getenv("CHAOS_DISK"), O_RDONLY);
    void *content = mmap(NULL, sizeof(long), PROT_READ, MAP_SHARED, file, 0);
    delay_us = content == MAP_FAILED ? NULL : content;
}

ssize_t pread(int file, void *buffer, size_t count, off_t offset) {
    if (delay_us != NULL && *delay_us > 0) usleep(*delay_us);
    return syscall(SYS_pread64, file, buffer, count, offset);
}

ssize_t pread64(int file, void *buffer, size_t count, off_t offset) {
    return pread(file, buffer, count, offset);
}
