/* Extract the text of one field from CSV or JSON Lines, for any tokenizer.
 *
 * Both functions stop at the first record that is incomplete or may be invalid, and Python takes over from there
 * (wc/inputs/field_reader.py). Each value is followed by a newline. The text is never longer than the input.
 */
#ifndef FAULTLINE_FIELDS_H
#define FAULTLINE_FIELDS_H

#include "csv/record.h"
#include "json_line.h"

typedef struct {
    uint8_t *out;                          /* where the next value goes */
    size_t bytes, records, lines, missing; /* consumed so far; `missing` counts the records without a value */
    size_t suspects;                       /* see Parser */
} Extracted;

static inline Extracted
extract_csv(Dialect dialect, const uint8_t *data, size_t length, uint8_t *text)
{
    Extracted done = {.out = text};
    Parser parser = {.at = data, .end = data + length, .out = text};
    for (;;) {
        skip_blank_lines(&parser, &dialect);
        if (!read_record(&parser, &dialect))
            return done;
        size_t missing = done.missing + (parser.out == done.out);
        *parser.out++ = '\n';
        done = (Extracted){parser.out, (size_t)(parser.at - data), done.records + 1, parser.lines, missing,
                           parser.suspects};
    }
}

static inline Extracted
extract_json(Search search, const uint8_t *data, size_t length, uint8_t *text)
{
    Extracted done = {.out = text};
    while (length && data[length - 1] != '\n')
        length--;
    for (const uint8_t *end = data + length; done.bytes < length; done.lines++) {
        const uint8_t *at = after_spaces(data + done.bytes);
        if (*at != '\n') {
            search.found = 0;
            search.out = done.out;
            if (*at != '{' || !(at = skip_items(at, end, 1, &search, search.name)) || *(at = after_spaces(at)) != '\n')
                break;
            done.out = search.out;
            *done.out++ = '\n';
            done.records++;
            done.missing += !search.found;
        }
        done.bytes = (size_t)(at + 1 - data);
    }
    return done;
}

#endif
