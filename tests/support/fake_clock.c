// Preloaded into a server: moves its calendar by the seconds in the file that LEAT_TEST_CLOCK names.

#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

static int (*real_gettime)(clockid_t, struct timespec *);
static const char *path;

__attribute__((constructor)) static void set_up(void) {
    real_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    path = getenv("LEAT_TEST_CLOCK");
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = real_gettime(clock, time);
    if (result == 0 && clock == CLOCK_REALTIME) {
        char text[32] = {0};
        int file = open(path, O_RDONLY | O_CLOEXEC);
        if (read(file, text, sizeof text - 1) <= 0) abort();
        close(file);
        time->tv_sec += atoll(text);
    }
    return result;
}
