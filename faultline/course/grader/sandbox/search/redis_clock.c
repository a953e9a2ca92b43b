/* Preloaded into Redis so that it reads the time from the file named by $STEPPED_CLOCK. The file
 * holds one 64-bit integer: the microseconds since 1970. Leases, stream IDs and key expiry all
 * follow that clock. Redis's own timers use the monotonic clock, which keeps running.
 * If $STEPPED_SEED names a file, it replaces /dev/urandom, which decides the order of keys. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <string.h>
#include <sys/mman.h>

char *getenv(const char *);

struct timeval_ {
    long seconds, microseconds;
};

static int64_t now(void) {
    static volatile int64_t *shared;
    if (!shared)
        shared = mmap(0, sizeof *shared, PROT_READ, MAP_SHARED, open(getenv("STEPPED_CLOCK"), O_RDONLY), 0);
    return *shared;
}

int gettimeofday(struct timeval_ *out, void *zone) {
    int64_t microseconds = now();
    if (out)
        *out = (struct timeval_){microseconds / 1000000, microseconds % 1000000};
    return 0;
}

long time(long *out) {
    long seconds = now() / 1000000;
    return out ? *out = seconds : seconds;
}

void *fopen64(const char *path, const char *mode) {
    void *(*original)(const char *, const char *) = dlsym(RTLD_NEXT, "fopen");
    const char *seed = getenv("STEPPED_SEED");
    return original(seed && !strcmp(path, "/dev/urandom") ? seed : path, mode);
}

void *fopen(const char *path, const char *mode) __attribute__((alias("fopen64")));
