// Preloaded into a process, this adds the seconds in the file $SHIFTED_CLOCK to its wall clock. A second number is added to CLOCK_BOOTTIME.
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    int fd = clock == CLOCK_REALTIME || clock == CLOCK_BOOTTIME ? open(getenv("SHIFTED_CLOCK"), O_RDONLY | O_CLOEXEC) : -1;
    if (fd >= 0) {
        char text[64] = {}, *rest;
        if (read(fd, text, sizeof text - 1) > 0) {
            long wall = strtol(text, &rest, 10);
            now->tv_sec += clock == CLOCK_REALTIME ? wall : atol(rest);
        }
        close(fd);
    }
    return result;
}
