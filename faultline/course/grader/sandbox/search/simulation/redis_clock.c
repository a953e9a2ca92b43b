/* Preloaded into Redis so that it reads the time from the file named by $STEPPED_CLOCK. The file
 * holds one 64-bit integer: the microseconds since 1970. Leases, stream IDs and key expiry all
 * follow that clock. Redis's own timers use the monotonic clock, which keeps running.
 * If $STEPPED_SEED names a file, it replaces /dev/urandom, which decides the order of keys and the
 * run ID. The process ID is derived from it too, so that both IDs change after a crash. */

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

/* This exceeds every real process ID, so no signal can reach another process. */
#define FIRST_PROCESS_ID 5000000

long read(int, void *, unsigned long);
int close(int);

int getpid(void) {
    const char *seed_file = getenv("STEPPED_SEED");
    if (!seed_file) {
        int (*original)(void) = dlsym(RTLD_NEXT, "getpid");
        return original();
    }

    static int id;
    if (!id) {
        unsigned char seed[64] = {0}; /* its last byte counts the crashes */
        int file = open(seed_file, O_RDONLY);
        read(file, seed, sizeof seed);
        close(file);
        id = FIRST_PROCESS_ID + seed[sizeof seed - 1];
    }
    return id;
}

void *fopen64(const char *path, const char *mode) {
    void *(*original)(const char *, const char *) = dlsym(RTLD_NEXT, "fopen");
    const char *seed_file = getenv("STEPPED_SEED");
    if (seed_file && !strcmp(path, "/dev/urandom"))
        return original(seed_file, mode);

    /* If this file lists a reliable cycle counter, Valkey 9.1 calls gettimeofday() only once per
     * millisecond, and counts cycles in between. On ARM, it does that without reading the file. */
    if (!strcmp(path, "/proc/cpuinfo"))
        return original("/dev/null", mode);

    return original(path, mode);
}

void *fopen(const char *path, const char *mode) __attribute__((alias("fopen64")));
