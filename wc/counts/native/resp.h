/* Encode words and their counts for Redis, exactly as resp_pair() in python_tally.py does. */
#ifndef FAULTLINE_RESP_H
#define FAULTLINE_RESP_H

#include "tsv.h"

/* The most bytes that write_pair() may touch: a word, three numbers and their delimiters. */
#define PAIR_BYTES(length) ((size_t)(length) + 48)

/* Write one of the Redis protocol's bulk strings, and return its end. */
static inline uint8_t *
write_bulk(uint8_t *to, const uint8_t *bytes, size_t length)
{
    *to++ = '$';
    to = write_number(to, length);
    memcpy(to, "\r\n", 2);
    memcpy(to + 2, bytes, length);
    memcpy(to + 2 + length, "\r\n", 2);
    return to + length + 4;
}

/* Write an entry's count and then its word, and return their end. */
static inline uint8_t *
write_pair(uint8_t *to, const Table *table, const Entry *entry)
{
    uint8_t digits[20];
    to = write_bulk(to, digits, (size_t)(write_number(digits, entry->count) - digits));
    return write_bulk(to, word_of(table, entry), length_of(entry));
}

#endif
