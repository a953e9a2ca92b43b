/* Format words and their counts as rows of TSV, exactly as tsv_rows() in wc/protocol/word_groups.py does. */
#ifndef FAULTLINE_TSV_H
#define FAULTLINE_TSV_H

#include "table/table.h"

/* The most bytes that write_row() may touch: a quoted word, a tab, 20 digits, a newline and padding. */
#define ROW_BYTES(length) (2 * (size_t)(length) + 24 + READABLE)

/* True if a word in a table must be quoted. This reads up to 15 bytes past its end. */
static inline bool
needs_quotes(const uint8_t *word, size_t length)
{
    for (size_t i = 0; i < length; i += 16) {
        Bytes bytes = load16(word + i);
        uint64_t found = high_bits((bytes == '"') | (bytes == '\t') | (bytes == '\n') | (bytes == '\r'));
        if (found && i + LOWEST_BIT(found) < length)
            return true;
    }
    return length == 0;
}

/* Write a number in decimal, and return its end. */
static inline uint8_t *
write_number(uint8_t *to, uint64_t number)
{
    uint8_t *end = to + 1;
    for (uint64_t left = number; left >= 10; left /= 10)
        end++;
    for (uint8_t *digit = end; digit > to; number /= 10)
        *--digit = (uint8_t)('0' + number % 10);
    return end;
}

/* Write an entry's row, and return its end. */
static inline uint8_t *
write_row(uint8_t *to, const Table *table, const Entry *entry)
{
    const uint8_t *word = word_of(table, entry);
    size_t length = length_of(entry);
    if (needs_quotes(word, length)) {
        *to++ = '"';
        for (size_t i = 0; i < length; i++) {
            to[0] = to[1] = word[i];
            to += 1 + (word[i] == '"');
        }
        *to++ = '"';
    } else {
        if (LIKELY(length <= READABLE))
            memcpy(to, word, READABLE);
        else
            memcpy(to, word, length);
        to += length;
    }
    *to++ = '\t';
    to = write_number(to, entry->count);
    *to++ = '\n';
    return to;
}

#endif
