/* The hash table: inserting, finding, counting and clearing. */
#ifndef FAULTLINE_TABLE_H
#define FAULTLINE_TABLE_H

#include "table/rebuild.h"

#define KEPT_BYTES ((size_t)16 << 20) /* maximum memory that an emptied table keeps */

/* Initialize a zeroed table. `random` is used to derive seeds if the table becomes mixed. */
static inline int
begin_table(Table *table, uint64_t random)
{
    memcpy(table->seed, CANONICAL, sizeof CANONICAL);
    table->random = random;
    table->parts = 1;
    return move_table(table, FEW_SLOTS);
}

/* Put a new word into a free slot. */
static inline int
insert(Table *table, Entry *entry, const Word *word, uint64_t count)
{
    if (word->key.bytes[INLINE_BYTES] == FAR_TAG) {
        size_t at = table->arena_used, length = word->key.far.length;
        if ((uint64_t)at >> 48)
            return TOO_LARGE;
        if (reserve(&table->arena, &table->arena_room, at + length + READABLE, 4096))
            return NO_MEMORY;
        memcpy(table->arena + at, word->bytes, length);
        table->arena_used += length;
        entry->key = word->key;
        entry->key.far.low = (uint32_t)at;
        entry->key.far.high = (uint16_t)((uint64_t)at >> 32);
    } else
        entry->key = word->key;
    entry->count = count;
    table->used++;
    table->live++;
    return OK;
}

/* Return a word's entry, or the empty slot where it belongs. */
static inline Entry *
find(const Table *table, const Word *word)
{
    Entry *entry = &table->entries[home_of(table, word->hash)];
    while (is_word(entry) && !same(table, entry, word))
        entry++;
    return entry;
}

/* Add to a word's count. The caller must reserve room first and update the total. */
static inline int
add_at(Table *table, const Word *word, uint64_t count)
{
    Entry *entry = find(table, word);
    if (is_word(entry)) {
        table->live += entry->count == 0;
        entry->count += count;
        return OK;
    }
    size_t distance = (size_t)(entry - table->entries) - home_of(table, word->hash);
    table->distance += distance;
    table->far_off |= distance > FARTHEST;
    return insert(table, entry, word, count);
}

/* Make room for `more` additional words. This may change the seed, so call it before hashing them. */
static inline int
reserve_words(Table *table, size_t more)
{
    size_t words = table->used + more;
    if (LIKELY(words <= table->full && !is_crowded(table)))
        return OK;
    return grow_table(table, words <= table->full ? table->slots : more_slots(table, words));
}

/* Return the table's memory in bytes. */
static inline size_t
memory_of(const Table *table)
{
    return (table->room + SPARE) * sizeof(Entry) + table->arena_room + table->buffer_room;
}

static inline void
free_table(Table *table)
{
    free_block(table->block);
    free(table->arena);
    free(table->buffer);
}

/* Remove all words. Small tables keep their memory for reuse, because growing again often takes longer
 * than the counting itself. */
static inline int
empty_table(Table *table)
{
    if (memory_of(table) > KEPT_BYTES) {
        Table fresh = {0};
        int failed = begin_table(&fresh, table->random);
        if (failed)
            return failed;
        free_table(table);
        *table = fresh;
        return OK;
    }
    memset(table->entries, 0, all_slots(table) * sizeof(Entry));
    memcpy(table->seed, CANONICAL, sizeof CANONICAL);
    /* Shrink if most slots were unused, so that clearing the table does not take longer than counting a
     * similar input. */
    size_t needed = 2 * table->used < FEW_SLOTS ? FEW_SLOTS : 2 * table->used;
    use_empty_slots(table, needed < table->slots ? needed : table->slots);
    table->arena_used = table->live = 0;
    table->total = table->offset = 0;
    table->start = table->scanned = table->valid = table->end = 0;
    return OK;
}

#endif
