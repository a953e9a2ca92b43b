/* Compare a kernel table with the oracle's answer, using every way of reading the table. */
#ifndef FAULTLINE_FUZZ_CHECK_H
#define FAULTLINE_FUZZ_CHECK_H

#include "deltas/divide.h"
#include "deltas/fold.h"
#include "deltas/pack.h"
#include "ranking.h"
#include "scan/text.h"
#include "resp.h"
#include "tsv.h"
#include "oracle.h"

/* The unread part of a fuzzer input. Options are taken from the front, and the rest is the text. */
typedef struct {
    const uint8_t *at;
    size_t left;
} Input;

/* Read the next `bytes` bytes as a number, or fewer if the input runs out. */
static inline uint64_t
take(Input *input, unsigned bytes)
{
    uint64_t number = 0;
    for (; bytes && input->left; bytes--, input->left--)
        number = number << 8 | *input->at++;
    return number;
}

/* Check that packing the table produces the expected bytes. */
static inline void
check_packed(Table *table, const uint8_t *expected, size_t size)
{
    Packing packing;
    EXPECT(order_words(table, &packing) == OK);
    EXPECT(packing.size == size);
    uint8_t *delta = exactly(size);
    memset(delta, 0, BODY); /* packing does not write the checksum */
    pack_into(delta, table, &packing);
    EXPECT(memcmp(delta, expected, size) == 0);
    free(delta);
    free(packing.rows);
}

/* Look up a sample of the words. Each is copied to its own buffer, so that overreads are caught. */
static inline void
check_found(const Table *table, const Answer *answer)
{
    size_t step = answer->used / 8 + 1;
    for (size_t i = 0; i < answer->used; i += step) {
        const Counted *counted = &answer->words[i];
        uint8_t *bytes = copy_of(counted->bytes, counted->length);
        Word word = word_at(table, bytes, counted->length, false);
        EXPECT(find(table, &word)->count == counted->count);
        if (counted->length) { /* the word without its last byte may be another word */
            word = word_at(table, bytes, counted->length - 1, false);
            Counted shorter = {bytes, counted->length - 1, 0}, *there;
            there = bsearch(&shorter, answer->words, answer->used, sizeof(Counted), by_bytes);
            EXPECT(find(table, &word)->count == (there ? there->count : 0));
        }
        free(bytes);
    }
}

/* Check an entry's row of TSV, in a buffer of exactly the promised size. */
static inline void
check_row(const Table *table, const Entry *entry, const Counted *word)
{
    uint8_t *row = exactly(ROW_BYTES(word->length)), *end = write_row(row, table, entry), *at = row;
    bool quoted = word->length == 0;
    for (size_t i = 0; i < word->length; i++)
        quoted |= word->bytes[i] && strchr("\"\t\n\r", word->bytes[i]);
    EXPECT(!quoted || *at++ == '"');
    for (size_t i = 0; i < word->length; i++) {
        EXPECT(*at++ == word->bytes[i]);
        EXPECT(word->bytes[i] != '"' || *at++ == '"');
    }
    char rest[32];
    int size = snprintf(rest, sizeof rest, "%s\t%llu\n", quoted ? "\"" : "", (unsigned long long)word->count);
    EXPECT(end - at == size && memcmp(at, rest, (size_t)size) == 0);
    free(row);
}

/* Check an entry's arguments for ZADD, in a buffer of exactly the promised size. */
static inline void
check_pair(const Table *table, const Entry *entry, const Counted *word)
{
    uint8_t *pair = exactly(PAIR_BYTES(word->length)), *end = write_pair(pair, table, entry);
    char count[24], head[64];
    int digits = snprintf(count, sizeof count, "%llu", (unsigned long long)word->count);
    size_t size = (size_t)snprintf(head, sizeof head, "$%d\r\n%s\r\n$%zu\r\n", digits, count, word->length);
    EXPECT((size_t)(end - pair) == size + word->length + 2 && memcmp(pair, head, size) == 0);
    EXPECT(!word->length || memcmp(pair + size, word->bytes, word->length) == 0);
    EXPECT(memcmp(end - 2, "\r\n", 2) == 0);
    free(pair);
}

/* Check the `most` most frequent words, or all of them if `most` is 0. */
static inline void
check_top(const Table *table, const Answer *answer, size_t most)
{
    most = most && most < answer->used ? most : answer->used;
    Counted *words = exactly(answer->used * sizeof(Counted));
    if (answer->used) {
        memcpy(words, answer->words, answer->used * sizeof(Counted));
        qsort(words, answer->used, sizeof(Counted), by_count);
    }
    Ranking ranking;
    EXPECT(begin_ranking(table, &ranking, most) == OK);
    for (size_t i = 0; i < most; i++) {
        const Entry *entry = peek_word(table, &ranking);
        skip_word(&ranking);
        Counted found = {word_of(table, entry), length_of(entry), entry->count};
        EXPECT(by_count(&found, &words[i]) == 0);
        check_row(table, entry, &words[i]);
        check_pair(table, entry, &words[i]);
    }
    EXPECT(!peek_word(table, &ranking));
    free_block(ranking.block);
    free(words);
}

/* Check the invariants that a table's slots must satisfy between batches. */
static inline void
check_slots(const Table *table)
{
    size_t used = 0;
    EXPECT(table->used <= table->full);
    for (size_t i = 0; i < all_slots(table); i++)
        if (is_word(&table->entries[i])) {
            size_t home = home_of(table, entry_hash(table, &table->entries[i]));
            EXPECT(home <= i && (i - home <= FARTHEST || table->far_off));
            used++;
        }
    EXPECT(used == table->used && !is_word(&table->entries[all_slots(table) - 1]));
}

/* Run all the checks. `most` is passed to check_top(). */
static inline void
check_table(Table *table, const Answer *answer, size_t most)
{
    EXPECT(table->live == answer->used);
    EXPECT(table->total == answer->total);
    check_slots(table);
    size_t size;
    uint8_t *expected = packed(answer, &size);
    check_packed(table, expected, size);
    check_found(table, answer);
    check_top(table, answer, most);
    free(expected);
}

#endif
