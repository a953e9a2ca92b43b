/* Sort millions of words in descending order of count and then bytes, using 16 bytes per word.
 *
 * This is Bentley and Sedgewick's multikey quicksort. Each word has a series of 64-bit keys: its count,
 * followed by its bytes, seven at a time. The next key is loaded only for words that tie on the current
 * one, so comparisons never follow a pointer, even among URLs that share a long prefix.
 */
#ifndef FAULTLINE_RANKING_H
#define FAULTLINE_RANKING_H

#include "table/table.h"

typedef struct {
    uint64_t key;
    size_t slot;
} Ranked;

/* The words in [start, end) have the same first `offset` bytes, once they tie on their current keys. */
typedef struct {
    Ranked *start, *end;
    size_t offset;
} Span;

/* Load the next keys: up to seven bytes and their number, which tells a NUL from the end of the word. */
static inline void
load_keys(const Table *table, Span *span)
{
    for (Ranked *word = span->start; word < span->end; word++) {
        if (span->end - word > 8)
            PREFETCH(&table->entries[word[8].slot]);
        const Entry *entry = &table->entries[word->slot];
        const uint8_t *bytes = word_of(table, entry) + span->offset;
        size_t left = length_of(entry) - span->offset, length = left < 7 ? left : 7;
        uint64_t key = length;
        for (size_t i = 0; i < length; i++)
            key |= (uint64_t)bytes[i] << (56 - 8 * i);
        word->key = key;
    }
    span->offset += 7;
}

/* Move the words whose key is at least `least` to the front, without branching. Returns their end. */
static inline Ranked *
move_to_front(Ranked *front, Ranked *end, uint64_t least)
{
    for (Ranked *next = front; next < end; next++) {
        Ranked word = *next;
        *next = *front;
        *front = word;
        front += word.key >= least;
    }
    return front;
}

/* Sort a span, except for the words that belong at or after `limit`. */
static inline void
sort_span(const Table *table, Span span, const Ranked *limit, uint64_t *random)
{
    while (span.end - span.start > 1 && span.start < limit) {
        *random += K0;
        uint64_t pivot = span.start[mix(*random, K1) % (size_t)(span.end - span.start)].key;
        Ranked *lower = move_to_front(span.start, span.end, pivot);
        Ranked *tied = pivot == UINT64_MAX ? span.start : move_to_front(span.start, lower, pivot + 1);
        Span parts[2] = {{span.start, tied, span.offset}, {tied, lower, span.offset}};
        if (lower - tied > 1 && tied < limit)
            load_keys(table, &parts[1]);
        span.start = lower;
        /* Keep the largest of the three parts for the loop, so that the recursion stays shallow. */
        for (unsigned i = 0; i < 2; i++) {
            bool is_larger = parts[i].end - parts[i].start > span.end - span.start;
            sort_span(table, is_larger ? span : parts[i], limit, random);
            span = is_larger ? parts[i] : span;
        }
    }
}

/* Map a count to a logarithmic bucket. Buckets preserve order, and the counts in one bucket differ by at
 * most one eighth. */
static inline unsigned
class_of(uint64_t count)
{
    unsigned shift = 60 - (unsigned)__builtin_clzll(count | 8); /* keep the four highest bits */
    return 8 * shift + (unsigned)(count >> shift);
}
#define CLASSES (8 * 61 + 8)

/* Return the lowest count that the top `most` words may have, so that rarer words need not be sorted. */
static inline uint64_t
lowest_count(const Table *table, size_t most)
{
    size_t words[CLASSES] = {0}, class = CLASSES - 1;
    if (most >= table->live)
        return 1;
    for (size_t slot = 0, all = all_slots(table); slot < all; slot++)
        words[class_of(table->entries[slot].count)]++;
    for (size_t found = words[class]; found < most;)
        found += words[--class];
    return class < 8 ? class : (uint64_t)(8 + class % 8) << (class / 8 - 1);
}

/* Fill `ranking`, which must have room for all live words, so that it starts with the top `most`. */
static inline void
rank_words(const Table *table, Ranked *ranking, size_t most)
{
    uint64_t lowest = lowest_count(table, most);
    Span all = {ranking, ranking, 0};
    for (size_t slot = 0; slot < all_slots(table); slot++)
        if (table->entries[slot].count >= lowest)
            *all.end++ = (Ranked){table->entries[slot].count, slot};
    uint64_t random = table->random;
    sort_span(table, all, ranking + most, &random);
}

#endif
