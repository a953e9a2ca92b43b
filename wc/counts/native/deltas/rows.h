/* Rows are sortable references to a table's words, used for example to find the most frequent ones. */
#ifndef FAULTLINE_ROWS_H
#define FAULTLINE_ROWS_H

#include "table/table.h"

/* Rows are ordered by rank and then by the word's bytes. `first` caches the first eight bytes. */
typedef struct {
    uint64_t rank, first;
    const uint8_t *bytes;
    const Entry *entry;
} Row;

static inline Row
row_of(const Table *table, const Entry *entry, uint64_t rank)
{
    Row row = {rank, 0, word_of(table, entry), entry};
    size_t length = length_of(entry);
    for (size_t i = 0; i < 8; i++) /* big-endian, so integer order matches memcmp() order */
        row.first = row.first << 8 | (i < length ? row.bytes[i] : 0);
    return row;
}

/* Compare two rows, for qsort(). */
static int
compare_rows(const void *left, const void *right)
{
    const Row *a = left, *b = right;
    if (a->rank != b->rank)
        return a->rank < b->rank ? -1 : 1;
    if (a->first != b->first)
        return a->first < b->first ? -1 : 1;
    return compare_words(a->bytes, length_of(a->entry), b->bytes, length_of(b->entry));
}

/* Map a count to a logarithmic bucket. Buckets preserve order, and the counts in one bucket differ by at
 * most one eighth. */
static inline unsigned
class_of(uint64_t count)
{
    unsigned shift = 0;
    while (count >> shift >= 16)
        shift++;
    return 8 * shift + (unsigned)(count >> shift);
}
#define CLASSES (8 * 61 + 8)

/* Return rows that include the top `most` words, in ascending order of count and then bytes, and store
 * the number of rows in `*many`. Returns NULL if out of memory. The caller frees the rows. */
static inline Row *
top_rows(const Table *table, size_t most, size_t *many)
{
    size_t words[CLASSES] = {0}, class = CLASSES, some = 0;
    for (size_t i = 0; i < all_slots(table); i++)
        words[class_of(table->entries[i].count)]++;
    while (some < most && class > 1)
        some += words[--class];
    Row *rows = malloc((some ? some : 1) * sizeof *rows);
    *many = 0;
    for (size_t i = 0; rows && some && i < all_slots(table); i++)
        if (table->entries[i].count && class_of(table->entries[i].count) >= class)
            rows[(*many)++] = row_of(table, &table->entries[i], table->entries[i].count);
    if (rows)
        qsort(rows, *many, sizeof *rows, compare_rows);
    return rows;
}

#endif
