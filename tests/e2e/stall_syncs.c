// A library for LD_PRELOAD that blocks fsync and fdatasync while another process locks the file $STALL_FILE.
// The first sync creates that file, which tells the test that the library is in effect.
// If $SYNC_DELAY_MS is set, every sync also takes that much longer.

#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/syscall.h>
#include <unistd.h>

static void wait_while_stalled(void) {
    const char *path = getenv("STALL_FILE");
    int file = path ? open(path, O_RDONLY | O_CREAT | O_CLOEXEC, 0600) : -1;
    if (file < 0) {
        abort();
    }
    flock(file, LOCK_SH);
    close(file);

    const char *delay = getenv("SYNC_DELAY_MS");
    if (delay) {
        usleep(1000 * atoi(delay));
    }
}

int fsync(int file) {
    wait_while_stalled();
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    wait_while_stalled();
    return syscall(SYS_fdatasync, file);
}
