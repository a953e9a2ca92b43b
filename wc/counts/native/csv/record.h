/* Parse one CSV record and extract the value of a column. The rules are in wc/text/tweets_csv.py. */
#ifndef FAULTLINE_RECORD_H
#define FAULTLINE_RECORD_H

#include "base.h"

/* What the header says about the records. */
typedef struct {
    uint8_t separator, newline;
    bool crlf;            /* any \r directly before the newline belongs to the line ending */
    bool padded;          /* spaces after a separator are ignored */
    size_t column, width; /* the index of the column to read, and the maximum number of fields */
} Dialect;

typedef struct {
    const uint8_t *at, *end; /* the unread input */
    uint8_t *out;            /* where the next byte of the value goes */
    size_t lines;            /* newlines read so far */
    size_t suspects;         /* records that may be rows that stray quotes have merged */
} Parser;

/* Return a pointer to the first byte that equals `one` or `other`, or `end` if there is none. */
ALWAYS_INLINE const uint8_t *
find_either(const uint8_t *at, const uint8_t *end, uint8_t one, uint8_t other)
{
    for (; end - at >= 32; at += 32) {
        Bytes low = load16(at), high = load16(at + 16);
        uint64_t found = high_bits((low == one) | (low == other)) | high_bits((high == one) | (high == other)) << 16;
        if (found)
            return at + LOWEST_BIT(found);
    }
    while (at < end && *at != one && *at != other)
        at++;
    return at;
}

/* Append the input before `stop` to the value. */
ALWAYS_INLINE void
copy_until(Parser *parser, const uint8_t *stop)
{
    memcpy(parser->out, parser->at, (size_t)(stop - parser->at));
    parser->out += stop - parser->at;
}

/* Read from an opening quote to just past the closing quote, or to the end of the input. */
ALWAYS_INLINE void
read_quoted(Parser *parser, const Dialect *dialect, bool wanted)
{
    for (parser->at++;;) {
        const uint8_t *stop = find_either(parser->at, parser->end, '"', dialect->newline);
        if (parser->end - stop < 2) { /* the record cannot be complete */
            parser->at = parser->end;
            return;
        }
        bool quote = stop[0] == '"', doubled = quote && stop[1] == '"', closing = quote && !doubled;
        if (wanted)
            copy_until(parser, stop + !closing);
        parser->lines += !quote;
        parser->at = stop + 1 + doubled;
        if (closing)
            return;
    }
}

/* Read a field and the separator or newline after it. Returns false if the input ends first, or if text
 * follows a closing quote, which Python warns about. */
ALWAYS_INLINE bool
read_field(Parser *parser, const Dialect *dialect, bool wanted)
{
    bool quoted = parser->at < parser->end && *parser->at == '"';
    if (quoted)
        read_quoted(parser, dialect, wanted);
    const uint8_t *stop = find_either(parser->at, parser->end, dialect->separator, dialect->newline);
    if (stop == parser->end)
        return false;
    for (const uint8_t *behind = parser->at; quoted && behind < stop; behind++)
        if (*behind != '\r' && (*behind != ' ' || behind[-1] == '\r'))
            return false;
    if (wanted) {
        const uint8_t *last = stop;
        while (dialect->crlf && *stop == '\n' && last > parser->at && last[-1] == '\r')
            last--;
        copy_until(parser, last);
    }
    parser->at = stop + 1;
    return true;
}

/* True if a complete record would seem to have more than `fields` fields if its quotes were text. A comma followed
 * by a space is taken to be prose. This must match wc/text/odd_quotes.py. */
static bool
hides_fields(const uint8_t *at, const uint8_t *end, Dialect dialect, size_t fields)
{
    if (!memchr(at, '"', (size_t)(end - at)))
        return false;
    size_t boundaries = 0;
    for (; (at = memchr(at, dialect.separator, (size_t)(end - at))); at++)
        boundaries += at[1] != ' ' || dialect.padded || dialect.separator == '\t';
    return boundaries >= fields;
}

/* Read a record and write its value. Returns false if it is incomplete or has too many fields, or if quotes seem
 * to have left it with too few, which Python warns about. */
ALWAYS_INLINE bool
read_record(Parser *parser, const Dialect *dialect)
{
    const uint8_t *start = parser->at;
    size_t lines = parser->lines;
    for (size_t field = 0; field < dialect->width; field++) {
        if (!(field == dialect->column ? read_field(parser, dialect, true) : read_field(parser, dialect, false)))
            return false;
        if (parser->at[-1] == dialect->newline) {
            bool is_short = field + 1 < dialect->width;
            if ((is_short || parser->lines > lines) && hides_fields(start, parser->at, *dialect, field + 1)) {
                if (is_short)
                    return false;
                parser->suspects++;
            }
            parser->lines++;
            return true;
        }
        while (dialect->padded && parser->at < parser->end && *parser->at == ' ')
            parser->at++;
    }
    return false;
}

ALWAYS_INLINE void
skip_blank_lines(Parser *parser, const Dialect *dialect)
{
    for (const uint8_t *at = parser->at; at < parser->end && *at != dialect->separator; at++) {
        if (*at == dialect->newline) {
            parser->at = at + 1;
            parser->lines++;
        } else if (*at == '\r' && dialect->crlf) {
            if (at + 1 < parser->end && at[1] != '\r' && at[1] != '\n')
                return;
        } else if (*at != ' ' && *at != '\t' && *at != '\n') {
            return;
        }
    }
}

#endif
