/* Rows are sortable references to a table's words, used to pack a mixed table (slots.h). */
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

#endif
