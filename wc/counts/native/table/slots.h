/* The hash table's slots, which hold words (valid UTF-8) and their counts.
 *
 * The table uses open addressing with linear probing. Keys and counts are stored inline, so most lookups
 * read a single address that can be prefetched once the hash is known. Home slots increase with the hash,
 * and probing runs into spare slots at the end instead of wrapping around. As a result, words are in hash
 * order except within a cluster of occupied slots.
 *
 * By default the table uses the canonical hash that orders deltas, for which collisions are easy to
 * craft. If probe distances grow too long to be accidental, the table becomes *mixed* (rebuild.h). It
 * switches to a random seed, and its words are no longer in delta order.
 */
#ifndef FAULTLINE_SLOTS_H
#define FAULTLINE_SLOTS_H

#include "table/block.h"
#include "table/key.h"

#define BATCH 64u /* number of words added between checks of the load and probe distances */

/* A probe distance, in slots, that is too long to occur by chance. The table is at most two thirds full
 * overall and three quarters full in any region. At that load, the probability of a cluster of k slots
 * falls as (3/4 * e^(1/4))^k = 0.963^k, so for k = 1024 it is below 10^-7 even with 2^32 words. */
#define FARTHEST 1024u

/* Before a batch, every word is within FARTHEST slots of its home. Each word in the batch can take at
 * most one more slot at the end. The final slot is always empty so that every search terminates. */
#define SPARE (FARTHEST + BATCH + 1)

/* A 24-byte slot. A word keeps its slot even after its count has been reduced to 0. */
typedef struct {
    Key key;
    uint64_t count;
} Entry;

typedef struct {
    uint64_t seed[2];  /* the hash seed: CANONICAL, or random in a mixed table */
    uint64_t random;   /* source of the next seed */
    uint32_t parts;    /* the slots cover one of this many equal hash ranges */
    Entry *entries;
    size_t slots, room; /* current and peak number of home slots, not counting SPARE */
    Block block;        /* backing memory for the slots */
    size_t used, full;  /* number of occupied slots, and the threshold for growing */
    size_t live;        /* words with a count above 0 */
    uint64_t total;     /* the sum of all counts */
    uint64_t distance;  /* the sum of the words' distances from home */
    bool far_off;       /* a word is more than FARTHEST slots from home */
    uint8_t *arena;     /* the bytes of long words */
    size_t arena_used, arena_room;
    /* The buffer range [start, end) is still needed. It has been validated as UTF-8 up to `valid` and
     * searched for words up to `scanned`. */
    uint8_t *buffer;
    size_t start, scanned, valid, end, buffer_room;
    uint64_t offset; /* stream offset of the buffer's first byte */
} Table;

static inline bool
is_mixed(const Table *table)
{
    return table->seed[0] != CANONICAL[0];
}

static inline bool
is_word(const Entry *entry)
{
    return entry->key.bytes[INLINE_BYTES] != 0;
}

static inline bool
is_far(const Entry *entry)
{
    return entry->key.bytes[INLINE_BYTES] == FAR_TAG;
}

static inline size_t
length_of(const Entry *entry)
{
    return choose(is_far(entry), entry->key.far.length, entry->key.bytes[INLINE_BYTES] - 1u);
}

static inline uint64_t
far_offset(const Entry *entry)
{
    return (uint64_t)entry->key.far.high << 32 | entry->key.far.low;
}

static inline const uint8_t *
far_bytes(const Table *table, const Entry *entry)
{
    return table->arena + far_offset(entry);
}

/* This many bytes can be read from the start of any word, because the last slot is always empty and the
 * arena is padded. Copying a fixed size is faster than branching on the length. */
#define READABLE (2 * sizeof(Entry))

/* Return the address of a word's bytes, without a branch. */
static inline const uint8_t *
word_of(const Table *table, const Entry *entry)
{
    const uint8_t *starts[2] = {entry->key.bytes, table->arena};
    return starts[is_far(entry)] + (far_offset(entry) & -(uint64_t)is_far(entry));
}

static inline uint32_t
entry_hash(const Table *table, const Entry *entry)
{
    return choose(is_far(entry), entry->key.far.hash, short_hash(table->seed, &entry->key));
}

/* Multiplying by `parts`, modulo 2^32, stretches any one part (deltas/divide.h) over all of the
 * slots. Otherwise, its words would crowd together and look like an attack (see rebuild.h). */
static inline size_t
home_of(const Table *table, uint32_t hash)
{
    return (size_t)((uint64_t)(hash * table->parts) * table->slots >> 32);
}

/* Return the number of slots, including spares. */
static inline size_t
all_slots(const Table *table)
{
    return table->slots + SPARE;
}

/* True if an entry matches the key. Only valid for short words and empty slots. */
static inline bool
same_key(const Entry *entry, const Key *key)
{
    return ((entry->key.half[0] ^ key->half[0]) | (entry->key.half[1] ^ key->half[1])) == 0;
}

/* A word to look up. `bytes` is used for long words only. */
typedef struct {
    Key key;
    const uint8_t *bytes;
    uint32_t hash;
} Word;

static inline Word
long_word(const Table *table, const uint8_t *bytes, size_t length)
{
    Word word = {{{0, 0}}, bytes, long_hash(table->seed, bytes, length)};
    word.key.far.hash = word.hash;
    word.key.far.length = (uint32_t)length;
    word.key.far.tag = FAR_TAG;
    return word;
}

/* Prepare a word for lookup. See short_key() for `readable`. */
static inline Word
word_at(const Table *table, const uint8_t *bytes, size_t length, bool readable)
{
    if (LIKELY(length <= INLINE_BYTES)) {
        Key key = short_key(bytes, length, readable);
        return (Word){key, bytes, short_hash(table->seed, &key)};
    }
    return long_word(table, bytes, length);
}

static inline bool
same(const Table *table, const Entry *entry, const Word *word)
{
    const Key *key = &word->key;
    if (LIKELY(key->bytes[INLINE_BYTES] != FAR_TAG))
        return same_key(entry, key);
    return is_far(entry) && entry->key.far.hash == key->far.hash &&
           entry->key.far.length == key->far.length &&
           same_long(far_bytes(table, entry), word->bytes, key->far.length);
}

#endif
