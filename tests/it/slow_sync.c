// A library for LD_PRELOAD that delays every sync by the milliseconds in the file $SLOW_SYNC_FILE. The file is read again
// while a sync waits, so deleting it ends the wait.
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long delay_millis(void) {
    const char *path = getenv("SLOW_SYNC_FILE");
    FILE *file = path ? fopen(path, "re") : NULL;
    long millis = 0;
    if (file) {
        if (fscanf(file, "%ld", &millis) != 1) millis = 0;
        fclose(file);
    }
    return millis;
}

static void delay(void) {
    const struct timespec step = {0, 20 * 1000 * 1000};
    for (long waited = 0; waited < delay_millis(); waited += 20) nanosleep(&step, NULL);
}

int fsync(int fd) {
    delay();
    return syscall(SYS_fsync, fd);
}

int fdatasync(int fd) {
    delay();
    return syscall(SYS_fdatasync, fd);
}
