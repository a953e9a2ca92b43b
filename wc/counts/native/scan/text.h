/* Count the words in a stream of text.
 *
 * Incoming chunks are copied into a buffer. This rejoins words that span chunks and makes it safe to read
 * up to PAD bytes past the end of the text. The buffer is processed one window at a time, by finding all
 * word boundaries and then counting the words in batches.
 *
 * By default, words are separated by whitespace. If a `wide` table is given, runs are counted instead
 * (word_edges.h). ASCII runs count as words, and all other runs go into the wide table.
 */
#ifndef FAULTLINE_TEXT_H
#define FAULTLINE_TEXT_H

#include "scan/word_edges.h"
#include "table/batch.h"

#define PAD 65          /* readable bytes past the end of the text */
#define STEP (1u << 16) /* bytes copied into the buffer at a time */
#define LONGEST_WORD (4u << 20) /* in bytes; must match wc/text/word_limit.py */

/* Count the words [edges[0], edges[1]), [edges[2], edges[3]), ... of `text`. */
static inline int
count_words(Table *table, const uint8_t *text, const uint16_t *edges, size_t words)
{
    for (size_t first = 0; first < words; first += BATCH) {
        size_t some = words - first < BATCH ? words - first : BATCH;
        Batch batch;
        batch.near = batch.many_far = 0;
        for (const uint16_t *edge = edges + 2 * first; edge < edges + 2 * (first + some); edge += 2)
            put_word(&batch, text + edge[0], (size_t)edge[1] - edge[0], true);
        int failed = reserve_words(table, some);
        if (!failed)
            failed = add_batch(table, &batch, true);
        if (failed)
            return failed;
    }
    table->total += words;
    return OK;
}

/* True if a word is pure ASCII. The word must be non-empty and followed by eight readable bytes. */
static inline bool
is_ascii(const uint8_t *bytes, size_t length)
{
    for (; length > 8; bytes += 8, length -= 8)
        if (load8(bytes) & HIGH_BITS)
            return false;
    return !(little8(bytes) << (64 - 8 * length) & HIGH_BITS);
}

/* Like count_words(), but put non-ASCII runs in `wide`. Overwrites `edges`. */
static inline int
count_mixed(Table *table, Table *wide, const uint8_t *text, uint16_t *edges, size_t words)
{
    uint16_t others[WINDOW + 8];
    size_t ascii = 0, many = 0;
    for (size_t i = 0; i < words; i++) {
        uint16_t from = edges[2 * i], to = edges[2 * i + 1];
        bool is = is_ascii(text + from, (size_t)(to - from));
        edges[2 * ascii] = others[2 * many] = from;
        edges[2 * ascii + 1] = others[2 * many + 1] = to;
        ascii += is;
        many += !is;
    }
    int failed = count_words(table, text, edges, ascii);
    return failed ? failed : count_words(wide, text, others, many);
}

/* True if a word is too long. Non-ASCII runs are exempt because they have not been split into words yet. */
static inline bool
is_too_long(const Table *wide, const uint8_t *bytes, size_t length)
{
    return length > LONGEST_WORD && (!wide || is_ascii(bytes, length));
}

/* Count one word of any length. It must be followed by PAD readable bytes. */
static inline int
count_word(Table *table, Table *wide, const uint8_t *bytes, size_t length)
{
    if (is_too_long(wide, bytes, length))
        return LONG_WORD;
    if (length > UINT32_MAX)
        return TOO_LARGE;
    Table *to = wide && !is_ascii(bytes, length) ? wide : table;
    int failed = reserve_words(to, 1);
    if (failed)
        return failed;
    Word word = word_at(to, bytes, length, true);
    to->total++;
    return add_at(to, &word, 1);
}

/* Count the words in the buffer range [scanned, valid). The range [start, scanned) holds the unfinished
 * word from the previous scan, if any. */
ALWAYS_INLINE int
scan(Table *table, Table *wide)
{
    uint16_t edges[WINDOW + 8];
    Carry carry = {.open = table->start < table->scanned};
    for (size_t at = table->scanned; at < table->valid; at += WINDOW) {
        size_t length = table->valid - at < WINDOW ? table->valid - at : WINDOW;
        uint8_t *text = table->buffer + at;
        size_t first = carry.open, found = find_edges(text, length, wide, &carry, edges);
        int failed = OK;
        if (first && found) /* the unfinished word ends in this window */
            failed = count_word(table, wide, table->buffer + table->start, at + edges[0] - table->start);
        first = found ? first : 0;
        if (!failed)
            failed = wide && carry.wide
                         ? count_mixed(table, wide, text, edges + first, (found - first) / 2)
                         : count_words(table, text, edges + first, (found - first) / 2);
        if (failed)
            return failed;
        if (carry.open && found)
            table->start = at + edges[found - 1];
    }
    table->scanned = table->valid;
    if (!carry.open)
        table->start = table->valid;
    return OK;
}

/* Append `some` bytes to the buffer and count any words that are now complete. */
static inline int
feed_step(Table *table, Table *wide, const uint8_t *piece, size_t some)
{
    /* Move the text that is still needed to the front. A word that spans several pieces is already there,
     * so it is copied only when the buffer grows. */
    if (table->start > 0) {
        memmove(table->buffer, table->buffer + table->start, table->end - table->start);
        table->offset += table->start;
        table->scanned -= table->start;
        table->valid -= table->start;
        table->end -= table->start;
        table->start = 0;
    }
    if (table->end > SIZE_MAX / 4)
        return NO_MEMORY;
    if (reserve(&table->buffer, &table->buffer_room, table->end + some + PAD, STEP / 4 + PAD))
        return NO_MEMORY;
    memcpy(table->buffer + table->end, piece, some);
    table->end += some;
    memset(table->buffer + table->end, 0, PAD);
    const uint8_t *end = table->buffer + table->end;
    const uint8_t *good = well_formed(table->buffer + table->valid, end);
    table->valid = (size_t)(good - table->buffer);
    if (!is_cut(good, end))
        return BAD_TEXT;
    int failed = wide ? scan(table, wide) : scan(table, NULL);
    if (!failed && is_too_long(wide, table->buffer + table->start, table->scanned - table->start))
        failed = LONG_WORD; /* fail now, before more of the word is buffered */
    return failed;
}

/* Feed a chunk of text of any size. On BAD_TEXT, `valid` is the buffer offset of the invalid UTF-8. */
static inline int
feed(Table *table, Table *wide, const uint8_t *piece, size_t length)
{
    for (size_t some; length > 0; piece += some, length -= some) {
        some = length < STEP ? length : STEP;
        int failed = feed_step(table, wide, piece, some);
        if (failed)
            return failed;
    }
    return OK;
}

/* Finish the stream and count its last word. BAD_TEXT is reported as in feed(). */
static inline int
finish(Table *table, Table *wide)
{
    if (table->valid < table->end)
        return BAD_TEXT;
    int failed = OK;
    if (table->start < table->end)
        failed = count_word(table, wide, table->buffer + table->start, table->end - table->start);
    if (table->buffer_room > 4 * STEP) { /* grown for a very long word */
        free(table->buffer);
        table->buffer = NULL;
        table->buffer_room = 0;
    }
    table->start = table->scanned = table->valid = table->end = 0;
    table->offset = 0;
    return failed;
}

#endif
