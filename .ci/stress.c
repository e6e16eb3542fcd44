// The library that .ci/stress preloads. It delays some of the calls by which processes affect each other.
//
// STRESS_SEED chooses the calls and the delays. One call in STRESS_ONE_IN waits for up to STRESS_MILLIS_MAX. Signal handlers
// and forked children use these functions, too, so they take no locks and allocate nothing.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <signal.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/types.h>
#include <time.h>
#include <unistd.h>

// After a delay, its thread runs freely for this many times as long. Tests with many calls thus end in time.
#define FREE_FACTOR 3

static uint64_t state, one_in, micros_max;
static int (*next_sigaction)(int, const struct sigaction *, struct sigaction *);
static __thread __attribute__((tls_model("initial-exec"))) uint64_t free_until_micros;

static uint64_t setting(const char *name) {
    const char *text = getenv(name);
    return text ? strtoull(text, NULL, 10) : 0;
}

__attribute__((constructor)) static void read_settings(void) {
    next_sigaction = dlsym(RTLD_NEXT, "sigaction");
    // Without the process id, all short commands would wait at the same calls.
    state = setting("STRESS_SEED") ^ (uint64_t)getpid() << 32;
    micros_max = setting("STRESS_MILLIS_MAX") * 1000;
    one_in = micros_max ? setting("STRESS_ONE_IN") : 0;
}

// SplitMix64.
static uint64_t draw(void) {
    uint64_t value = __atomic_add_fetch(&state, 0x9e3779b97f4a7c15, __ATOMIC_RELAXED);
    value = (value ^ value >> 30) * 0xbf58476d1ce4e5b9;
    value = (value ^ value >> 27) * 0x94d049bb133111eb;
    return value ^ value >> 31;
}

static void delay(void) {
    if (!one_in || draw() % one_in) return;
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    const uint64_t now_micros = (uint64_t)now.tv_sec * 1000000 + now.tv_nsec / 1000;
    if (now_micros < free_until_micros) return;
    const uint64_t micros = draw() % micros_max;
    free_until_micros = now_micros + (1 + FREE_FACTOR) * micros;
    const int saved = errno;
    nanosleep(&(struct timespec){micros / 1000000, micros % 1000000 * 1000}, NULL);
    errno = saved;
}

// Waits before the call, so that its effect is late, or after it, so that others see the effect before the caller goes on.
#define DELAYED(...)                          \
    delay();                                  \
    const long result = syscall(__VA_ARGS__); \
    delay();                                  \
    return result

ssize_t write(int fd, const void *data, size_t size) { DELAYED(SYS_write, fd, data, size); }
ssize_t writev(int fd, const void *parts, int count) { DELAYED(SYS_writev, fd, parts, count); }
ssize_t send(int fd, const void *data, size_t size, int flags) { DELAYED(SYS_sendto, fd, data, size, flags, NULL, 0L); }
ssize_t sendmsg(int fd, const void *message, int flags) { DELAYED(SYS_sendmsg, fd, message, flags); }
ssize_t recv(int fd, void *data, size_t size, int flags) { DELAYED(SYS_recvfrom, fd, data, size, flags, NULL, NULL); }
int connect(int fd, const void *address, unsigned size) { DELAYED(SYS_connect, fd, address, size); }
int listen(int fd, int backlog) { DELAYED(SYS_listen, fd, backlog); }
int fsync(int fd) { DELAYED(SYS_fsync, fd); }
int fdatasync(int fd) { DELAYED(SYS_fdatasync, fd); }

int sigaction(int number, const struct sigaction *action, struct sigaction *previous) {
    // The constructor of another library can get here first.
    if (!next_sigaction) read_settings();
    delay();
    return next_sigaction(number, action, previous);
}
