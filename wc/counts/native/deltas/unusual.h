/* Find words that may need NFC normalization or contain a byte order mark, so Python can reprocess them.
 *
 * The search uses a packed delta because its words are contiguous, unlike those in a table.
 */
#ifndef FAULTLINE_UNUSUAL_H
#define FAULTLINE_UNUSUAL_H

#include "deltas/delta.h"

static inline Mask
between(Bytes bytes, uint8_t low, uint8_t high)
{
    return bytes - low <= (uint8_t)(high - low);
}

/* Return a bit for each of the 16 bytes at `at` that starts a character which normalization may affect.
 * This rules out punctuation, emoji and the common letters of the most widely used scripts. Reads 18 bytes. */
static inline uint64_t
may_change(const uint8_t *at)
{
    Bytes a = load16(at), b = load16(at + 1), c = load16(at + 2);
    if (!high_bits(a >= 0xCC))
        return 0;
    Mask symbols = between(b, 0x83, 0x84) | (b == 0x8C) | (b >= 0xAB) | ((b == 0x80) & (c <= 0x81));
    Mask kana_marks = ((b == 0x80) & between(c, 0xAA, 0xAF)) | ((b == 0x82) & between(c, 0x99, 0x9A));
    Mask stable = (a <= 0xCB) |                                            /* Latin, continuation bytes */
                  (between(a, 0xCE, 0xD1) & ~((a == 0xCE) & (b == 0x87))) | /* Greek, Cyrillic */
                  ((a == 0xD7) & (b >= 0x90)) |                             /* Hebrew */
                  ((a == 0xD8) & (b >= 0x9B)) | ((a == 0xD9) & (b <= 0x8A)) | /* Arabic */
                  ((a == 0xE2) & ~symbols) |                                /* punctuation */
                  ((a == 0xE3) & ~kana_marks) |                             /* Japanese */
                  (between(a, 0xE4, 0xEC) & ~((a == 0xEA) & (b <= 0xAF))) | /* Chinese, Korean */
                  ((a == 0xED) & (b <= 0x9E)) |                             /* Korean */
                  ((a == 0xEF) & (b >= 0xBC)) |                             /* full-width forms */
                  ((a == 0xF0) & (b == 0x9F));                              /* emoji */
    return high_bits(~stable);
}

/* Find the first character that normalization may affect, or return `end`. The input must be valid UTF-8. */
static inline const uint8_t *
next_unusual(const uint8_t *at, const uint8_t *end)
{
    uint64_t found;
    for (; end - at >= 18; at += 16)
        if ((found = may_change(at)))
            return at + LOWEST_BIT(found);
    uint8_t rest[18] = {0}; /* the 17th byte is the last, so it cannot start a multibyte character */
    memcpy(rest, at, (size_t)(end - at));
    return (found = may_change(rest)) ? at + LOWEST_BIT(found) : end;
}

/* Append the words that need reprocessing to `out`, each followed by a space. */
static inline int
write_unusual(const Delta *delta, uint8_t **out, size_t *room, size_t *size)
{
    const uint8_t *word = delta->bytes, *found;
    for (uint64_t i = 0; (found = next_unusual(word, delta->end)) < delta->end; i++) {
        size_t length;
        for (; word + (length = length_at(delta, i)) <= found; i++)
            word += length;
        if (reserve(out, room, *size + length + 1, 4096))
            return NO_MEMORY;
        memcpy(*out + *size, word, length);
        (*out)[*size + length] = ' ';
        *size += length + 1;
        word += length;
    }
    return OK;
}

#endif
