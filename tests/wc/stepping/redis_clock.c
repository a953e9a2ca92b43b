/* Preloaded into Redis so that it reads the time from the file named by $STEPPED_CLOCK. The file
 * holds one 64-bit integer: the microseconds since 1970. Leases, stream IDs and key expiry all
 * follow that clock. Redis's own timers use the monotonic clock, which keeps running. */

#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>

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
