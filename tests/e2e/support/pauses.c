// Preloaded into a server, this makes its threads pause at random, as on a busy machine. Replies and notifications pause most often.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdint.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

// The allocator reads the clock, so this variable must not be allocated at its first use.
static thread_local uint64_t state [[gnu::tls_model("initial-exec")]];

static unsigned below(unsigned limit) {
    if (!state) state = gettid();
    state = state * 6364136223846793005u + 1442695040888963407u;
    return (state >> 33) % limit;
}

static void pause_once_in(unsigned calls) {
    if (below(calls)) return;
    int saved = errno;
    usleep(below(below(12) ? 500 : 15000));
    errno = saved;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    static int (*next)(clockid_t, struct timespec *);
    if (!next) next = dlsym(RTLD_NEXT, "clock_gettime");
    pause_once_in(150);
    return next(clock, now);
}

ssize_t writev(int fd, const struct iovec *parts, int count) {
    static ssize_t (*next)(int, const struct iovec *, int);
    if (!next) next = dlsym(RTLD_NEXT, "writev");
    pause_once_in(25);
    return next(fd, parts, count);
}
