/* Parse and validate deltas (docs/reference/formats.md). The caller must verify the checksum first. */
#ifndef FAULTLINE_DELTA_H
#define FAULTLINE_DELTA_H

#include "scan/utf8_check.h"
#include "table/key.h"

/* The magic number and version at the start of every delta. */
static const uint8_t FORMAT[4] = {'F', 'L', 'D', 2};
#define HEADER 40
#define BODY 20

static inline unsigned
width_of(uint64_t largest)
{
    return largest < 1u << 8 ? 1 : largest < 1u << 16 ? 2 : largest < (uint64_t)1 << 32 ? 4 : 8;
}

/* Little-endian numbers of 1, 2, 4 or 8 bytes. */
static inline void
store(uint8_t *to, uint64_t value, unsigned width)
{
#if defined(LITTLE_ENDIAN_MACHINE)
    switch (width) { /* each case compiles to a single instruction */
    case 1: memcpy(to, &value, 1); return;
    case 2: memcpy(to, &value, 2); return;
    case 4: memcpy(to, &value, 4); return;
    default: memcpy(to, &value, 8); return;
    }
#else
    for (unsigned i = 0; i < width; i++)
        to[i] = (uint8_t)(value >> 8 * i);
#endif
}

static inline uint64_t
fetch(const uint8_t *from, unsigned width)
{
    uint64_t value = 0;
#if defined(LITTLE_ENDIAN_MACHINE)
    switch (width) {
    case 1: memcpy(&value, from, 1); return value;
    case 2: memcpy(&value, from, 2); return value;
    case 4: memcpy(&value, from, 4); return value;
    default: memcpy(&value, from, 8); return value;
    }
#else
    for (unsigned i = 0; i < width; i++)
        value |= (uint64_t)from[i] << 8 * i;
    return value;
#endif
}

typedef struct {
    uint64_t words, total;
    unsigned count_width, length_width;
    const uint8_t *counts, *lengths, *bytes, *end;
    uint64_t next;     /* index of the next word to add */
    const uint8_t *at; /* address of that word's bytes */
} Delta;

static inline uint64_t
count_at(const Delta *delta, uint64_t i)
{
    return fetch(delta->counts + i * delta->count_width, delta->count_width);
}

static inline uint64_t
length_at(const Delta *delta, uint64_t i)
{
    return fetch(delta->lengths + i * delta->length_width, delta->length_width);
}

/* The sums of a delta's columns. `most` and `longest` have the same highest bit as their maxima. */
typedef struct {
    uint64_t total, most, longest, bytes;
} Sums;

/* A column's sum, whether the sum overflowed, whether any number is 0, and the bitwise OR of its numbers. */
typedef struct {
    uint64_t sum, bits;
    bool over, none;
} Column;

ALWAYS_INLINE Column
sum_of_width(const uint8_t *at, uint64_t many, unsigned width)
{
    uint64_t sum = 0, bits = 0, over = 0, below = 0;
    for (uint64_t i = 0; i < many; i++) {
        uint64_t number = fetch(at + i * width, width);
        sum += number;
        bits |= number;
        over |= (width == 8 || many > UINT32_MAX) && sum < number;
        below |= (number - 1) & ~number; /* has its top bit set only for 0 */
    }
    return (Column){sum, bits, over, below >> 63};
}

/* Each width has its own loop, which the compiler vectorizes. */
static inline Column
sum_of(const uint8_t *at, uint64_t many, unsigned width)
{
    switch (width) {
    case 1: return sum_of_width(at, many, 1);
    case 2: return sum_of_width(at, many, 2);
    case 4: return sum_of_width(at, many, 4);
    default: return sum_of_width(at, many, 8);
    }
}

/* Sum the columns. Returns an error message, or NULL. */
static inline const char *
sum_columns(const Delta *delta, Sums *sums)
{
    Column counts = sum_of(delta->counts, delta->words, delta->count_width);
    Column lengths = sum_of(delta->lengths, delta->words, delta->length_width);
    *sums = (Sums){counts.sum, counts.bits, lengths.bits, lengths.sum};
    return counts.none ? "Every count must be at least 1, got 0."
           : counts.over ? "The total count does not fit in 64 bits."
                         : NULL;
}

/* Check that the words are in ascending order and start on character boundaries. Returns an error
 * message, or NULL on success. */
static inline const char *
check_words(const Delta *delta)
{
    const uint8_t *word = delta->bytes, *last = NULL;
    uint64_t last_length = 0;
    uint32_t last_hash = 0;
    for (uint64_t i = 0; i < delta->words; i++) {
        uint64_t length = length_at(delta, i);
        uint32_t hash = hash_of(CANONICAL, word, length, delta->end - word > INLINE_BYTES);
        if (length && continues(word[0]))
            return "A word is not valid UTF-8.";
        if (i && last_hash >= hash &&
            (last_hash > hash || compare_words(last, last_length, word, length) >= 0))
            return "A word is duplicated or out of order.";
        last = word;
        last_length = length;
        last_hash = hash;
        word += length;
    }
    return NULL;
}

/* Write a delta's header, except for the checksum. */
static inline void
write_header(uint8_t *at, uint64_t words, uint64_t total, unsigned count_width, unsigned length_width)
{
    memcpy(at, FORMAT, sizeof FORMAT);
    store(at + 20, words, 8);
    store(at + 28, total, 8);
    at[36] = (uint8_t)count_width;
    at[37] = (uint8_t)length_width;
    at[38] = at[39] = 0;
}

/* Read a delta's header, and find its columns. Returns an error message, or NULL. */
static inline const char *
read_header(const uint8_t *at, size_t size, Delta *delta)
{
    if (size < HEADER)
        return "The delta is truncated. Expected at least 40 bytes.";
    delta->words = fetch(at + 20, 8);
    delta->total = fetch(at + 28, 8);
    delta->count_width = at[36];
    delta->length_width = at[37];
    if (delta->count_width != 1 && delta->count_width != 2 && delta->count_width != 4 &&
        delta->count_width != 8)
        return "The count width at byte 36 must be 1, 2, 4 or 8.";
    if (delta->length_width != 1 && delta->length_width != 2 && delta->length_width != 4)
        return "The length width at byte 37 must be 1, 2 or 4.";
    if (at[38] || at[39])
        return "Header bytes 38 and 39 must be zero.";
    uint64_t columns = delta->count_width + delta->length_width;
    if (delta->words > (size - HEADER) / columns)
        return "The delta is truncated. It is too short for the number of words in its header.";
    delta->counts = at + HEADER;
    delta->lengths = delta->counts + delta->words * delta->count_width;
    delta->bytes = delta->lengths + delta->words * delta->length_width;
    delta->end = at + size;
    return NULL;
}

/* Parse and fully validate a delta. Returns an error message, or NULL on success. */
static inline const char *
read_delta(const uint8_t *at, size_t size, Delta *delta)
{
    Sums sums;
    const char *wrong = read_header(at, size, delta);
    if (wrong || (wrong = sum_columns(delta, &sums)))
        return wrong;
    uint64_t left = (uint64_t)(delta->end - delta->bytes);
    if (sums.bytes != left)
        return sums.bytes > left ? "The delta is truncated. A word extends past the end of the data."
                                 : "The delta has extra bytes after the last word.";
    /* Validate all words as a single string. This is enough because check_words() ensures that no word
     * starts in the middle of a character. */
    if (well_formed(delta->bytes, delta->end) != delta->end)
        return "A word is not valid UTF-8.";
    if ((wrong = check_words(delta)))
        return wrong;
    if (sums.total != delta->total)
        return "The counts do not add up to the total in the header.";
    if (width_of(sums.most) != delta->count_width)
        return "The delta is not canonical. Its count width is larger than necessary.";
    if (width_of(sums.longest) != delta->length_width)
        return "The delta is not canonical. Its length width is larger than necessary.";
    return NULL;
}

#endif
