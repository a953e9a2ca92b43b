/* Rebuild the hash table with more slots or with a random seed (see slots.h). */
#ifndef FAULTLINE_REBUILD_H
#define FAULTLINE_REBUILD_H

#include "table/slots.h"

#define FEW_SLOTS 1024u
/* To save memory, tables of this size or larger grow by 50% instead of doubling. */
#define LARGE_SLOTS ((size_t)1 << 21)
#define FARTHEST_MEAN 32u /* limit on the mean probe distance, normally about 1 when two thirds full */
#define FREQUENT 4u /* words with at least this count get priority for their home slots */

/* Return the next table size, in slots, that can hold this many words, or 0 if it would be too large. */
static inline size_t
more_slots(const Table *table, size_t words)
{
    size_t slots = table->slots;
    do
        slots = slots < FEW_SLOTS ? FEW_SLOTS : slots + (slots < LARGE_SLOTS ? slots : slots / 2);
    while (slots / 3 * 2 < words);
    return slots > UINT32_MAX - SPARE ? 0 : slots;
}

/* True if probe distances are so long that the words must have been crafted to collide. */
static inline bool
is_crowded(const Table *table)
{
    return table->far_off || table->distance / FARTHEST_MEAN > table->used + FARTHEST;
}

/* Put a word into a free slot. `seed` is the seed that it was last hashed with. */
static inline void
put_entry(Table *table, const Entry *entry, const uint64_t *seed)
{
    Entry rehashed;
    if (seed[0] != table->seed[0] && is_far(entry)) {
        rehashed = *entry;
        rehashed.key.far.hash = long_hash(table->seed, far_bytes(table, entry), length_of(entry));
        entry = &rehashed;
    }
    size_t home = home_of(table, entry_hash(table, entry)), at = home;
    while (is_word(&table->entries[at]))
        at++;
    table->distance += at - home;
    table->far_off |= at - home > FARTHEST;
    table->entries[at] = *entry;
    table->used++;
}

/* Reinsert the words from up to BATCH slots. Frequent words go first, so most of them get their home
 * slots. */
static inline void
put_words(Table *table, const Entry *slots, size_t many, const uint64_t *seed)
{
    const Entry *words[BATCH];
    size_t front = 0, back = BATCH;
    for (size_t i = 0; i < many; i++) { /* branchless because occupancy is unpredictable */
        bool is_frequent = slots[i].count >= FREQUENT;
        words[front] = words[back - 1] = &slots[i];
        front += is_frequent;
        back -= is_word(&slots[i]) & !is_frequent;
    }
    for (size_t i = 0; i < front; i++)
        put_entry(table, words[i], seed);
    for (size_t i = back; i < BATCH; i++)
        put_entry(table, words[i], seed);
}

static inline void
use_empty_slots(Table *table, size_t slots)
{
    table->slots = slots;
    table->full = slots / 3 * 2;
    table->room = table->room < slots ? slots : table->room;
    table->used = table->distance = 0;
    table->far_off = false;
}

#define HEAD (4 * FARTHEST) /* number of leading slots that are moved together at the end */

/* Grow the table in place, working backward from the last slot. A word's new home index is at least 1.5
 * times its old one, so it never lands among the unmoved slots, except within the first HEAD slots. The
 * number of words after its home slot does not increase, so there are still enough spare slots. */
static inline void
stretch_table(Table *table, size_t slots)
{
    Entry head[HEAD];
    size_t last = all_slots(table), rest = last < HEAD ? last : HEAD;
    use_empty_slots(table, slots);
    while (last > rest) {
        size_t some = last - rest < BATCH ? last - rest : BATCH;
        last -= some;
        memcpy(head, table->entries + last, some * sizeof(Entry));
        memset(table->entries + last, 0, some * sizeof(Entry));
        put_words(table, head, some, table->seed);
    }
    memcpy(head, table->entries, rest * sizeof(Entry));
    memset(table->entries, 0, rest * sizeof(Entry));
    for (size_t i = 0; i < rest; i += BATCH)
        put_words(table, head + i, rest - i < BATCH ? rest - i : BATCH, table->seed);
}

/* Move all words to a new block with this many slots. If the table would be crowded, switch to a random
 * seed. If it happens to be crowded even then, retry with another seed and more slots. */
static inline int
move_table(Table *table, size_t slots)
{
    Table fresh = *table;
    size_t all = table->entries ? all_slots(table) : 0;
    for (bool crowded = is_crowded(table);; crowded = true) {
        if (!slots)
            return TOO_LARGE;
        if (crowded) {
            fresh.parts = 1;
            fresh.random = mix(fresh.random ^ K0, K1);
            fresh.seed[0] = fresh.random & ~(uint64_t)1; /* even, so it cannot equal the canonical seed */
            fresh.seed[1] = mix(fresh.random ^ K1, K0);
        }
        fresh.block = new_block((slots + SPARE) * sizeof(Entry));
        fresh.entries = (Entry *)(void *)fresh.block.bytes;
        if (!fresh.entries)
            return NO_MEMORY;
        fresh.room = 0;
        use_empty_slots(&fresh, slots);
        for (size_t i = 0; i < all && !fresh.far_off; i += BATCH)
            put_words(&fresh, table->entries + i, all - i < BATCH ? all - i : BATCH, table->seed);
        if (!is_crowded(&fresh))
            break;
        free_block(fresh.block);
        slots = is_mixed(&fresh) ? more_slots(&fresh, 0) : slots;
    }
    free_block(table->block);
    *table = fresh;
    return OK;
}

/* Grow to this many slots, or rebuild a crowded table at the same size. Returns TOO_LARGE if `slots` is
 * 0. */
static inline int
grow_table(Table *table, size_t slots)
{
    size_t capacity = table->block.size / sizeof(Entry) - SPARE;
    if (slots > table->slots && slots <= capacity && !is_crowded(table)) {
        stretch_table(table, slots);
        if (!is_crowded(table))
            return OK;
    }
    return move_table(table, slots);
}

#endif
