/* Count the words in one column of CSV records.
 *
 * Values are short, so they are collected in a buffer, each followed by a space, and split into words
 * together. Counting stops at the first record that is incomplete or may be invalid. Python takes over from
 * there (wc/text/csv_records.py), so this code keeps no state between chunks and reports no input errors.
 */
#ifndef FAULTLINE_COLUMN_H
#define FAULTLINE_COLUMN_H

#include "csv/record.h"
#include "scan/text.h"

#define COLLECTED (4 * WINDOW) /* bytes of values to collect before counting their words */

typedef struct {
    size_t bytes, records, lines, suspects;
} Consumed;

/* True if pandas reads this value as missing. The list must match wc/text/csv_records.py. */
static inline bool
is_missing(const uint8_t *value, size_t length)
{
    static const char MISSING[][9] = {"",     "#N/A", "#N/A N/A", "#NA",     "-1.#IND", "-1.#QNAN", "-NaN",
                                      "-nan", "<NA>", "1.#IND",   "1.#QNAN", "N/A",     "NA",       "NULL",
                                      "NaN",  "None", "n/a",      "nan",     "null"};
    if (length > 8)
        return false;
    char padded[8] = {0};
    memcpy(padded, value, length);
    for (size_t i = 0; i < sizeof MISSING / sizeof *MISSING; i++)
        if (!memcmp(padded, MISSING[i], 8))
            return strlen(MISSING[i]) == length;
    return false;
}

/* Return a mask of the spaces in a 64-byte block. */
static inline uint64_t
spaces_in(const uint8_t *at)
{
    uint64_t spaces = 0;
    for (unsigned i = 0; i < 64; i += 16)
        spaces |= high_bits(load16(at + i) == ' ') << i;
    return spaces;
}

/* Count the word before each space, even if it is empty. Overwrites PAD bytes after the text. */
static inline int
count_values(Table *table, uint8_t *text, size_t length)
{
    uint16_t spaces[WINDOW + 8], edges[2 * WINDOW];
    int failed = OK;
    memset(text + length, 0, PAD);
    for (size_t at = 0, start = 0; at < length && !failed; at += WINDOW) {
        size_t found = 0;
        for (size_t block = 0; block < WINDOW && at + block < length; block += 64)
            found += put_edges(spaces + found, block, spaces_in(text + at + block));
        if (!found)
            continue;
        for (size_t i = 0; i + 1 < found; i++) {
            edges[2 * i] = (uint16_t)(spaces[i] + 1);
            edges[2 * i + 1] = spaces[i + 1];
        }
        /* The first word may have started in an earlier window. */
        failed = count_word(table, NULL, text + start, at + spaces[0] - start);
        if (!failed)
            failed = count_words(table, text + at, edges, found - 1);
        start = at + spaces[found - 1] + 1;
    }
    return failed;
}

/* Count the records at the start of `data`, which must be valid UTF-8, and report how much was consumed. */
static inline int
count_column(Table *table, Dialect dialect, const uint8_t *data, size_t length, Consumed *consumed)
{
    *consumed = (Consumed){0};
    uint8_t *values = malloc(COLLECTED + length + sizeof "nan" + PAD);
    if (!values)
        return NO_MEMORY;
    Parser parser = {.at = data, .end = data + length};
    size_t used = 0;
    int failed = OK;
    while (!failed) {
        uint8_t *value = parser.out = values + used;
        skip_blank_lines(&parser, &dialect);
        if (!read_record(&parser, &dialect) || (size_t)(parser.out - value) > LONGEST_WORD)
            break;
        *consumed = (Consumed){(size_t)(parser.at - data), consumed->records + 1, parser.lines, parser.suspects};
        size_t size = (size_t)(parser.out - value);
        if (is_missing(value, size)) {
            size = strlen("nan");
            memcpy(value, "nan", size);
        }
        value[size] = ' ';
        used += size + 1;
        if (used >= COLLECTED) {
            failed = count_values(table, values, used);
            used = 0;
        }
    }
    if (!failed)
        failed = count_values(table, values, used);
    free(values);
    return failed;
}

#endif
