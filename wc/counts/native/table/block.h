/* Allocate zeroed memory for a table's slots, with room to grow in place. */
#ifndef FAULTLINE_BLOCK_H
#define FAULTLINE_BLOCK_H

#include "base.h"

/* Blocks of MAPPED bytes or more are mapped with RESERVED times as much address space as they need. Pages
 * use no memory until they are written, so a table can grow without copying and each page is zeroed only
 * once. */
#define MAPPED ((size_t)4 << 20)
#define RESERVED 512u

typedef struct {
    uint8_t *bytes;
    size_t size;
    bool mapped;
} Block;

/* Allocate a zeroed block of at least `size` bytes. The `bytes` field is NULL if out of memory. */
static inline Block
new_block(size_t size)
{
#if defined(MAP_NORESERVE) && defined(MAP_ANONYMOUS)
    if (size >= MAPPED && size < SIZE_MAX / RESERVED) {
        void *bytes = mmap(NULL, RESERVED * size, PROT_READ | PROT_WRITE,
                           MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
        if (bytes != MAP_FAILED) {
#if defined(MADV_HUGEPAGE)
            /* Table access is random, so huge pages reduce TLB misses. */
            (void)madvise(bytes, RESERVED * size, MADV_HUGEPAGE);
#endif
            return (Block){bytes, RESERVED * size, true};
        }
    }
#endif
    return (Block){calloc(size, 1), size, false};
}

static inline void
free_block(Block block)
{
#if defined(MAP_NORESERVE) && defined(MAP_ANONYMOUS)
    if (block.mapped) {
        (void)munmap(block.bytes, block.size); /* cannot fail for a whole mapping */
        return;
    }
#endif
    free(block.bytes);
}

#endif
