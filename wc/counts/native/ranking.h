/* Sort millions of words in descending order of count and then bytes, using 16 bytes per word.
 *
 * This is Bentley and Sedgewick's multikey quicksort. Each word has a series of 64-bit keys: its count,
 * followed by its bytes, seven at a time. The next key is loaded only for words that tie on the current
 * one, so comparisons never follow a pointer, even among URLs that share a long prefix.
 *
 * Words are sorted only as they are read, so the first ones are ready early, and each is still in the CPU
 * cache when it is used.
 */
#ifndef FAULTLINE_RANKING_H
#define FAULTLINE_RANKING_H

#include "table/batch.h"

typedef struct {
    uint64_t key;
    size_t slot;
} Ranked;

/* A run of unsorted words. Words that tie on their current keys have the same first `offset` bytes. */
typedef struct {
    Ranked *end;
    size_t offset;
} Span;

/* The words before `next` have been read, and those before `sorted` are in their final places. The rest are
 * divided into nonempty spans, which form a stack with the first span on top. */
typedef struct {
    Block block;
    Ranked *next, *sorted;
    Span *top;
    size_t left; /* number of words still to be read */
    uint64_t random;
} Ranking;

/* Return a key with up to `most` (at most 7) of a word's bytes, from `offset` on. The low byte holds the number
 * of bytes, which distinguishes a NUL from the end of the word. */
static inline uint64_t
key_of(const Table *table, const Entry *entry, size_t offset, size_t most)
{
    size_t left = length_of(entry) - offset, length = left < most ? left : most;
    uint64_t bytes = __builtin_bswap64(little8(word_of(table, entry) + offset));
    return (bytes & ~(UINT64_MAX >> 8 * length)) >> 8 * (7 - most) | length;
}

/* Load the keys of the words in [start, stop). See key_of(). */
static inline void
load_keys(const Table *table, Ranked *start, Ranked *stop, size_t offset, size_t most)
{
    for (Ranked *end; start < stop; start = end) {
        end = stop - start < BATCH ? stop : start + BATCH;
        for (Ranked *word = start; word < end; word++)
            PREFETCH(&table->entries[word->slot].key.far.tag);
        for (Ranked *word = start; word < end; word++)
            PREFETCH(word_of(table, &table->entries[word->slot]) + offset);
        for (Ranked *word = start; word < end; word++)
            word->key = key_of(table, &table->entries[word->slot], offset, most);
    }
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

/* Return the median of three random keys, and whether it is also the lowest of them. */
static inline uint64_t
pivot_of(const Ranked *words, uint64_t many, uint64_t *random, bool *is_lowest)
{
    uint64_t keys[3];
    for (unsigned i = 0; i < 3; i++)
        keys[i] = words[(mix(*random += K0, K1) >> 32) * many >> 32].key;
    uint64_t low = keys[0] < keys[1] ? keys[0] : keys[1], high = keys[0] ^ keys[1] ^ low;
    uint64_t lowest = low < keys[2] ? low : keys[2], other = low ^ keys[2] ^ lowest;
    uint64_t median = high < other ? high : other;
    *is_lowest = median == lowest;
    return median;
}

static inline void
push_span(Ranking *ranking, const Ranked *start, Ranked *end, size_t offset)
{
    ranking->top[1] = (Span){end, offset};
    ranking->top += start < end;
}

/* Take the first span, and either accept its only word or divide it into smaller spans. */
static inline void
split_span(const Table *table, Ranking *ranking)
{
    Span span = *ranking->top--;
    Ranked *start = ranking->sorted;
    if (span.end - start == 1) {
        ranking->sorted++;
        return;
    }
    bool is_lowest;
    uint64_t pivot = pivot_of(start, (uint64_t)(span.end - start), &ranking->random, &is_lowest);
    Ranked *lower = move_to_front(start, span.end, pivot), *tied = lower;
    if (is_lowest) /* otherwise both sides have words, so the ties can wait */
        tied = pivot == UINT64_MAX ? start : move_to_front(start, lower, pivot + 1);
    if (lower - tied > 1)
        load_keys(table, tied, lower, span.offset, 7);
    push_span(ranking, lower, span.end, span.offset);
    push_span(ranking, tied, lower, span.offset + 7);
    push_span(ranking, start, tied, span.offset);
}

/* Return the next word without consuming it, or NULL at the end. The table must not have changed. */
static inline const Entry *
peek_word(const Table *table, Ranking *ranking)
{
    if (!ranking->left)
        return NULL;
    if (ranking->next == ranking->sorted) {
        const Ranked *end = ranking->next + (ranking->left < BATCH ? ranking->left : BATCH);
        while (ranking->sorted < end)
            split_span(table, ranking);
        for (const Ranked *word = ranking->next; word < end; word++)
            fetch_home(table, word->slot);
        for (const Ranked *word = ranking->next; word < end; word++)
            PREFETCH(word_of(table, &table->entries[word->slot]));
    }
    return &table->entries[ranking->next->slot];
}

static inline void
skip_word(Ranking *ranking)
{
    ranking->next++;
    ranking->left--;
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

/* A count below this is packed into one key with the word's first six bytes, which saves a cache miss. */
#define RARE 255u

/* Start reading the top `most` words. The caller frees `ranking->block`. */
static inline int
begin_ranking(const Table *table, Ranking *ranking, size_t most)
{
    Block block = new_block((table->live + 2) * (sizeof(Ranked) + sizeof(Span))); /* few spans are ever touched */
    if (!block.bytes)
        return NO_MEMORY;
    Ranked *words = (Ranked *)(void *)block.bytes, *end = words;
    Span *stack = (Span *)(void *)(words + table->live + 2);
    *ranking = (Ranking){block, words, words, stack, most < table->live ? most : table->live, table->random};
    uint64_t lowest = lowest_count(table, most);
    for (size_t slot = 0, all = all_slots(table); slot < all;) {
        Ranked *word = end;
        for (; slot < all && end - word < BATCH; slot++) {
            *end = (Ranked){0, slot};
            end += table->entries[slot].count >= lowest;
        }
        for (load_keys(table, word, end, 0, 6); word < end; word++) {
            uint64_t count = table->entries[word->slot].count;
            word->key = count < RARE ? count << 56 | word->key : UINT64_MAX;
        }
    }
    Ranked *rare = move_to_front(words, end, UINT64_MAX);
    for (Ranked *word = words; word < rare; word++)
        word->key = table->entries[word->slot].count;
    push_span(ranking, rare, end, 6);
    push_span(ranking, words, rare, 0);
    return OK;
}

#endif
