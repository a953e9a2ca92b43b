/* Batched word lookups. Each step runs over the whole batch and prefetches the memory for the next step.
 *
 * Most words are found in their home slots, but the misses are unpredictable. To avoid branching, each
 * word is written to every list, and only the correct list's length is incremented.
 */
#ifndef FAULTLINE_BATCH_H
#define FAULTLINE_BATCH_H

#include "table/table.h"

/* Up to BATCH words and the counts to add. Short words are held by value and long ("far") words by
 * address. */
typedef struct {
    Key keys[BATCH];
    const uint8_t *far[BATCH];
    uint32_t far_lengths[BATCH];
    uint64_t counts[BATCH], far_counts[BATCH];
    size_t near, many_far;
} Batch;

/* Add a word to a batch. See short_key() for `readable`. */
static inline void
put_word(Batch *batch, const uint8_t *bytes, size_t length, bool readable)
{
    batch->keys[batch->near] = short_key(bytes, length, readable);
    batch->far[batch->many_far] = bytes;
    batch->far_lengths[batch->many_far] = (uint32_t)length;
    batch->near += length <= INLINE_BYTES;
    batch->many_far += length > INLINE_BYTES;
}

/* Put a word with its count into a batch. */
static inline void
put_counted(Batch *batch, const uint8_t *bytes, size_t length, bool readable, uint64_t count)
{
    batch->counts[batch->near] = batch->far_counts[batch->many_far] = count;
    put_word(batch, bytes, length, readable);
}

/* Prefetch a home slot and its successors, because displaced words are usually in the next slot. */
static inline void
fetch_home(const Table *table, size_t home)
{
    PREFETCH(&table->entries[home]);
    PREFETCH((const uint8_t *)&table->entries[home] + 63);
}

/* Add a batch to a table, which must have room for it. If `once` is true, the batch's counts are ignored
 * and each word counts as 1. The caller updates the total. */
static inline int
add_batch(Table *table, const Batch *batch, bool once)
{
    Word far[BATCH];
    uint32_t hashes[BATCH];
    uint8_t others[BATCH]; /* words that are not in their home slots */
    size_t many_others = 0;
    for (size_t i = 0; i < batch->near; i++) {
        hashes[i] = short_hash(table->seed, &batch->keys[i]);
        fetch_home(table, home_of(table, hashes[i]));
    }
    for (size_t i = 0; i < batch->many_far; i++) {
        far[i] = long_word(table, batch->far[i], batch->far_lengths[i]);
        fetch_home(table, home_of(table, far[i].hash));
    }
    Entry *entries = table->entries;
    size_t back = 0; /* words whose count was 0 */
    for (size_t i = 0; i < batch->near; i++) {
        Entry *entry = &entries[home_of(table, hashes[i])];
        bool found = same_key(entry, &batch->keys[i]);
        back += found & (entry->count == 0);
        entry->count += once ? found : found ? batch->counts[i] : 0;
        others[many_others] = (uint8_t)i;
        many_others += !found;
    }
    for (size_t i = 0; i < batch->many_far; i++) {
        const Entry *entry = &entries[home_of(table, far[i].hash)];
        if (is_far(entry)) /* these bytes will be needed for the comparison */
            PREFETCH(far_bytes(table, entry));
    }
    table->live += back;
    int failed = OK;
    for (size_t i = 0; i < many_others && !failed; i++) {
        unsigned at = others[i];
        Word word = {.key = batch->keys[at], .hash = hashes[at]};
        failed = add_at(table, &word, once ? 1 : batch->counts[at]);
    }
    for (size_t i = 0; i < batch->many_far && !failed; i++)
        failed = add_at(table, &far[i], once ? 1 : batch->far_counts[i]);
    return failed;
}

#endif
