/* Serialize a table as a delta (docs/reference/formats.md). The caller adds the checksum.
 *
 * The table is already in delta order except within each cluster of occupied slots, so sorting its words
 * takes linear time. A mixed table (slots.h) needs a full sort, and so does a table for one part, because
 * nothing prevents it from holding words from other parts.
 */
#ifndef FAULTLINE_PACK_H
#define FAULTLINE_PACK_H

#include "deltas/delta.h"
#include "deltas/rows.h"

#define AHEAD 16u /* number of words to prefetch before writing them */

/* The layout of a table's delta. */
typedef struct {
    uint64_t *rows; /* for each word, its hash in the high half and its slot in the low half */
    unsigned count_width, length_width;
    size_t size; /* bytes */
} Packing;

/* True if row `a` sorts before row `b` in the canonical order. */
static inline bool
is_before(const Table *table, uint64_t a, uint64_t b)
{
    if (LIKELY((a ^ b) >> 32))
        return a < b;
    const Entry *x = &table->entries[(uint32_t)a], *y = &table->entries[(uint32_t)b];
    return compare_words(word_of(table, x), length_of(x), word_of(table, y), length_of(y)) < 0;
}

/* Sort rows that are almost in order. A few branchless passes of bubble sort do most of the work, which
 * makes the branches in the final insertion sort predictable. */
static inline void
sort_clusters(const Table *table, uint64_t *rows, size_t many)
{
    for (unsigned pass = 0; pass < 2 && many; pass++) {
        uint64_t lowest = rows[many - 1];
        for (size_t i = many - 1; i > 0; i--) {
            uint64_t row = rows[i - 1], both = row ^ lowest;
            lowest = row < lowest ? row : lowest;
            rows[i] = both ^ lowest;
        }
        rows[0] = lowest;
    }
    for (size_t i = 1; i < many; i++) {
        uint64_t row = rows[i];
        size_t at = i;
        for (; at > 0 && is_before(table, row, rows[at - 1]); at--)
            rows[at] = rows[at - 1];
        rows[at] = row;
    }
}

/* Sort a mixed table's rows. */
static inline int
sort_mixed(const Table *table, uint64_t *rows, size_t many)
{
    Row *sorted = malloc((many + 1) * sizeof *sorted);
    if (!sorted)
        return NO_MEMORY;
    for (size_t i = 0; i < many; i++) {
        const Entry *entry = &table->entries[(uint32_t)rows[i]];
        sorted[i] = row_of(table, entry, hash_of(CANONICAL, word_of(table, entry), length_of(entry), false));
    }
    qsort(sorted, many, sizeof *sorted, compare_rows);
    for (size_t i = 0; i < many; i++)
        rows[i] = sorted[i].rank << 32 | (uint64_t)(sorted[i].entry - table->entries);
    free(sorted);
    return OK;
}

/* Sort the words and compute the delta's layout. The caller frees `packing->rows`. */
static inline int
order_words(const Table *table, Packing *packing)
{
    uint64_t *rows = packing->rows = malloc((table->live + 1) * sizeof *rows);
    if (!rows)
        return NO_MEMORY;
    size_t many = 0, bytes = 0;
    uint64_t count_bits = 0, length_bits = 0;
    for (size_t slot = 0, all = all_slots(table); slot < all;) { /* in steps that fit in the CPU cache */
        size_t i = many, stop = all - slot < BATCH ? all : slot + BATCH;
        for (; slot < stop; slot++) { /* branchless because occupancy is unpredictable */
            PREFETCH(&table->entries[slot + 2 * BATCH < all ? slot + 2 * BATCH : slot]);
            rows[many] = slot;
            many += table->entries[slot].count != 0;
        }
        for (; i < many; i++) {
            const Entry *entry = &table->entries[rows[i]];
            count_bits |= entry->count;
            length_bits |= length_of(entry);
            bytes += length_of(entry);
            rows[i] |= (uint64_t)entry_hash(table, entry) << 32;
        }
    }
    packing->count_width = width_of(count_bits);
    packing->length_width = width_of(length_bits);
    packing->size = HEADER + many * (packing->count_width + packing->length_width) + bytes;
    if (is_mixed(table) || table->parts > 1)
        return sort_mixed(table, rows, many);
    sort_clusters(table, rows, many);
    return OK;
}

/* Write a table's words as a delta, without the checksum. */
static inline void
pack_into(uint8_t *at, const Table *table, const Packing *packing)
{
    size_t words = table->live;
    unsigned count_width = packing->count_width, length_width = packing->length_width;
    write_header(at, words, table->total, count_width, length_width);
    uint8_t *counts = at + HEADER, *lengths = counts + words * count_width;
    uint8_t *bytes = lengths + words * length_width, *end = at + packing->size;
    for (size_t i = 0; i < words; i++) {
        if (i + 4 * AHEAD < words) {
            PREFETCH(&table->entries[(uint32_t)packing->rows[i + 4 * AHEAD]]);
            const uint8_t *later = word_of(table, &table->entries[(uint32_t)packing->rows[i + AHEAD]]);
            PREFETCH(later);
            PREFETCH(later + READABLE - 1);
        }
        const Entry *entry = &table->entries[(uint32_t)packing->rows[i]];
        size_t length = length_of(entry);
        if (LIKELY(length <= READABLE && (size_t)(end - bytes) >= READABLE))
            memcpy(bytes, word_of(table, entry), READABLE); /* the next word overwrites the excess */
        else
            memcpy(bytes, word_of(table, entry), length);
        store(counts + i * count_width, entry->count, count_width);
        store(lengths + i * length_width, length, length_width);
        bytes += length;
    }
}

#endif
