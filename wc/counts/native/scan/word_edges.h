/* Find word edges, the alternating start and end offsets of the words in a window of text.
 *
 * Words are either separated by whitespace, as in str.split(), or found as *runs*. A run is a sequence of
 * ASCII letters, which are lowercased, and non-ASCII characters. The caller decides which of those
 * characters are letters.
 */
#ifndef FAULTLINE_WORD_EDGES_H
#define FAULTLINE_WORD_EDGES_H

#include "scan/utf8_check.h"

#define WINDOW 4096u /* bytes to scan for edges before counting the words */

/* The state that is carried from one window to the next. */
typedef struct {
    bool open;      /* the window ends in the middle of a word */
    bool wide;      /* the window contains non-ASCII bytes (only set for runs) */
    uint64_t white; /* mask of whitespace bytes that spill into the next block */
} Carry;

/* Return a mask of the 16 bytes at `at` that start a three-byte whitespace character: U+1680, U+2000 to
 * U+200A, U+2028, U+2029, U+202F, U+205F or U+3000. */
static inline Mask
three_byte_spaces(const uint8_t *at)
{
    Bytes a = load16(at), b = load16(at + 1), c = load16(at + 2);
    Mask punctuation = (b == 0x80) & ((c <= 0x8A) | ((c | 1) == 0xA9) | (c == 0xAF));
    return ((a == 0xE2) & (punctuation | ((b == 0x81) & (c == 0x9F)))) |
           ((c == 0x80) & (((a == 0xE1) & (b == 0x9A)) | ((a == 0xE3) & (b == 0x80))));
}

/* Return a mask of the non-whitespace bytes in a 64-byte block. Reads two bytes past the block. */
static inline uint64_t
not_white(const uint8_t *at, Carry *carry)
{
    uint64_t space = carry->white, two = 0, three = 0;
    Bytes all = {0};
    for (unsigned i = 0; i < 64; i += 16) {
        Bytes bytes = load16(at + i);
        space |= high_bits((bytes - 0x09 <= 4) | (bytes - 0x1C <= 4)) << i;
        all |= bytes;
    }
    carry->white = 0;
    if (!high_bits((Mask)all))
        return ~space;
    for (unsigned i = 0; i < 64; i += 16) {
        Bytes second = load16(at + i + 1);
        two |= high_bits((load16(at + i) == 0xC2) & ((second == 0x85) | (second == 0xA0))) << i;
        three |= high_bits(three_byte_spaces(at + i)) << i;
    }
    uint64_t leads = two | three;
    carry->white = leads >> 63 | three >> 62;
    return ~(space | leads | leads << 1 | three << 2);
}

/* Return a mask of the bytes in a 64-byte block that belong to runs, and lowercase its ASCII letters. */
static inline uint64_t
of_runs(uint8_t *at, Carry *carry)
{
    uint64_t letters = 0, high = 0;
    for (unsigned i = 0; i < 64; i += 16) {
        Bytes bytes = load16(at + i);
        Mask is_letter = (bytes | 0x20) - 'a' <= 'z' - 'a';
        bytes |= (Bytes)is_letter & 0x20;
        memcpy(at + i, &bytes, sizeof bytes);
        letters |= high_bits(is_letter) << i;
        high |= high_bits((Mask)bytes) << i;
    }
    carry->wide |= high != 0;
    return letters | high;
}

/* Write the position of each set bit, offset by `at`, and return the number of set bits. Up to 7 extra
 * values are written to avoid branching on the exact number. */
static inline size_t
put_edges(uint16_t *edges, size_t at, uint64_t changes)
{
    unsigned many = bits_in(changes);
    for (unsigned i = 0; i < many; i += 8)
        for (unsigned j = 0; j < 8; j++) {
            edges[i + j] = (uint16_t)(at + LOWEST_BIT(changes | (uint64_t)1 << 63));
            changes &= changes - 1;
        }
    return many;
}

/* Write the word edges in `length` bytes (at most WINDOW) and return how many were found. Text is read in
 * 64-byte blocks, so this may read up to 65 bytes past the window. */
ALWAYS_INLINE size_t
find_edges(uint8_t *text, size_t length, bool runs, Carry *carry, uint16_t *edges)
{
    size_t found = 0;
    uint64_t before = carry->open;
    carry->wide = false;
    for (size_t at = 0; at < length; at += 64) {
        size_t left = length - at;
        uint64_t word = runs ? of_runs(text + at, carry) : not_white(text + at, carry);
        uint64_t changes = word ^ (word << 1 | before);
        if (left < 64)
            changes &= ((uint64_t)1 << left) - 1;
        before = word >> (left < 64 ? left - 1 : 63) & 1;
        found += put_edges(edges + found, at, changes);
    }
    carry->open = before;
    return found;
}

#endif
