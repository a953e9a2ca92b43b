/* Find words that may need NFC normalization or contain a byte order mark, so Python can reprocess them.
 *
 * The search uses a packed delta because its words are contiguous, unlike those in a table.
 */
#ifndef FAULTLINE_UNUSUAL_H
#define FAULTLINE_UNUSUAL_H

#include "deltas/delta.h"

/* Return true if normalization may affect this UTF-8 character. Common Latin, Greek, Cyrillic, Chinese,
 * Japanese and Korean letters are ruled out, as is punctuation. */
static inline bool
may_change(const uint8_t *at)
{
    uint8_t lead = at[0], next = at[1];
    if (lead < 0xCC || (lead >= 0xCF && lead <= 0xD1))
        return false;
    switch (lead) {
    case 0xCE:
        return next == 0x87;
    case 0xE2:
        return (next == 0x80 && at[2] <= 0x81) || next == 0x83 || next == 0x84 || next == 0x8C || next >= 0xAB;
    case 0xE3: /* marks on Chinese and Japanese characters */
        return (next == 0x80 && at[2] >= 0xAA && at[2] <= 0xAF) || (next == 0x82 && (at[2] == 0x99 || at[2] == 0x9A));
    case 0xEA:
        return next < 0xB0;
    case 0xED:
        return next > 0x9E;
    case 0xEF:
        return next < 0xBC;
    default:
        return !(lead >= 0xE4 && lead <= 0xEC);
    }
}

/* Find the first character that normalization may affect, or return `end`. The input must be valid UTF-8. */
static inline const uint8_t *
next_unusual(const uint8_t *at, const uint8_t *end)
{
    while ((at = skip_ascii(at, end)) < end)
        for (; at < end && at[0] >= 0x80; at += at[0] < 0xE0 ? 2 : at[0] < 0xF0 ? 3 : 4)
            if (may_change(at))
                return at;
    return end;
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
