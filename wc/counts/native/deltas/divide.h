/* Divide a delta into parts by hash range. A delta is in hash order, so each part is a run of its words. */
#ifndef FAULTLINE_DIVIDE_H
#define FAULTLINE_DIVIDE_H

#include "deltas/delta.h"

/* A run of a delta's words, and the layout of the delta that holds only those words. */
typedef struct {
    Delta words;
    unsigned count_width, length_width;
    size_t size; /* bytes */
} Part;

/* Remove the words of part `number` from the front of a valid delta. The parts must be taken in order. */
static inline Part
take_part(Delta *rest, uint32_t number, uint32_t parts)
{
    Delta run = *rest;
    for (run.words = 0, run.end = run.bytes; run.words < rest->words; run.words++) {
        uint64_t length = length_at(rest, run.words);
        uint64_t hash = hash_of(CANONICAL, run.end, length, rest->end - run.end > INLINE_BYTES);
        if (hash * parts >> 32 > number)
            break;
        run.end += length;
    }
    rest->words -= run.words;
    rest->counts += run.words * run.count_width;
    rest->lengths += run.words * run.length_width;
    rest->bytes = run.end;
    Sums sums;
    (void)sum_columns(&run, &sums);
    run.total = sums.total;
    Part part = {run, width_of(sums.most), width_of(sums.longest), 0};
    part.size = HEADER + run.words * (part.count_width + part.length_width) + sums.bytes;
    return part;
}

/* Write a part as a delta, without the checksum. */
static inline void
write_part(uint8_t *at, const Part *part)
{
    const Delta run = part->words;
    write_header(at, run.words, run.total, part->count_width, part->length_width);
    uint8_t *counts = at + HEADER, *lengths = counts + run.words * part->count_width;
    for (uint64_t i = 0; i < run.words; i++) {
        store(counts + i * part->count_width, count_at(&run, i), part->count_width);
        store(lengths + i * part->length_width, length_at(&run, i), part->length_width);
    }
    memcpy(lengths + run.words * part->length_width, run.bytes, (size_t)(run.end - run.bytes));
}

#endif
