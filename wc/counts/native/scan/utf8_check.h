/* UTF-8 validation. */
#ifndef FAULTLINE_UTF8_CHECK_H
#define FAULTLINE_UTF8_CHECK_H

#include "base.h"

static inline bool
continues(uint8_t byte)
{
    return (byte & 0xC0) == 0x80;
}

/* Return the length of the multibyte character at `at`, or 0 if it is ill-formed (The Unicode Standard,
 * table 3-7). Four bytes must be readable. */
static inline unsigned
wide_bytes(const uint8_t *at)
{
    uint8_t lead = at[0], second = at[1];
    if (lead < 0xE0)
        return lead >= 0xC2 && continues(second) ? 2 : 0;
    if (!continues(second) || !continues(at[2]))
        return 0;
    if (lead < 0xF0) /* neither overlong nor a surrogate */
        return (lead > 0xE0 || second >= 0xA0) && (lead != 0xED || second < 0xA0) ? 3 : 0;
    if (!continues(at[3]) || lead > 0xF4)
        return 0;
    return (lead > 0xF0 || second >= 0x90) && (lead < 0xF4 || second < 0x90) ? 4 : 0;
}

/* Like wide_bytes(), but never reads past `end`. The range must not be empty. */
static inline unsigned
character_bytes(const uint8_t *at, const uint8_t *end)
{
    uint8_t four[4] = {0}; /* zero is never a continuation byte */
    if (LIKELY(end - at >= 4))
        return wide_bytes(at);
    memcpy(four, at, (size_t)(end - at));
    return wide_bytes(four);
}

/* Check the characters that start in [at, stop) one by one. Returns the address of the first ill-formed
 * character, or the end of the last one. */
static inline const uint8_t *
check_characters(const uint8_t *at, const uint8_t *stop, const uint8_t *end)
{
    unsigned bytes;
    while (at < stop && (bytes = *at < 0x80 ? 1 : character_bytes(at, end)))
        at += bytes;
    return at;
}

/* Return a mask of the 16 bytes at `at` that cannot follow the three bytes before them. These are the rules
 * of wide_bytes() without branches, which the processor cannot predict in text that mixes scripts. */
static inline Mask
misplaced(const uint8_t *at)
{
    Bytes byte = load16(at), before = load16(at - 1);
    Mask must_continue = (before >= 0xC0) | (load16(at - 2) >= 0xE0) | (load16(at - 3) >= 0xF0);
    return (must_continue ^ ((byte & 0xC0) == 0x80)) | ((byte & 0xFE) == 0xC0) | (byte >= 0xF5) |
           ((before == 0xE0) & (byte <= 0x9F)) | ((before == 0xED) & (byte >= 0xA0)) |
           ((before == 0xF0) & (byte <= 0x8F)) | ((before == 0xF4) & (byte >= 0x90));
}

/* Return the end of the longest prefix of [at, end) that is well-formed UTF-8. */
static inline const uint8_t *
well_formed(const uint8_t *at, const uint8_t *end)
{
    if (end - at < 64)
        return check_characters(at, end, end);
    const uint8_t *block = check_characters(at, at + 3, end);
    if (block < at + 3)
        return block;
    for (; end - block >= 64; block += 64) {
        Bytes all = load16(block - 3) | load16(block) | load16(block + 16) | load16(block + 32) | load16(block + 48);
        if (high_bits((Mask)all) &&
            high_bits(misplaced(block) | misplaced(block + 16) | misplaced(block + 32) | misplaced(block + 48)))
            break;
    }
    do /* back up, because the last character may be incomplete */
        block--;
    while (continues(*block));
    return check_characters(block, end, end);
}

/* True if [at, end) is empty or is the start of a truncated character. */
static inline bool
is_cut(const uint8_t *at, const uint8_t *end)
{
    uint8_t four[4] = {0x80, 0x80, 0x80, 0x80}; /* valid third and fourth bytes */
    if (end - at < 2)
        return at == end || (at[0] >= 0xC2 && at[0] <= 0xF4);
    if (end - at >= 4)
        return false;
    memcpy(four, at, (size_t)(end - at));
    return wide_bytes(four) > 0;
}

#endif
