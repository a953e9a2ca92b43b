/* Parse one line of JSON Lines and extract the value of a field. The rules are in wc/text/json_field.py.
 *
 * Only valid lines in which the field's values are strings or null are accepted. Python reads the others, so this
 * code reports no errors. The input must end with a newline, which stops every loop.
 *
 * Each skip_ function returns a pointer to the byte after what it read, or NULL to leave the line to Python.
 */
#ifndef FAULTLINE_JSON_LINE_H
#define FAULTLINE_JSON_LINE_H

#include "base.h"

#define DEEPEST 32 /* levels of nested objects and lists */

/* A search for the values of a field in one record. */
typedef struct {
    const uint8_t *name, *end;
    uint8_t *out; /* where the next value goes */
    size_t found; /* the number of values so far */
} Search;

static inline Search
search_for(const uint8_t *name, const uint8_t *end)
{
    return (Search){name, end, NULL, 0};
}

/* True if a key is the whole name, or the part before one of its dots. */
static inline bool
starts_name(const uint8_t *key, ptrdiff_t size, const uint8_t *name, const uint8_t *end)
{
    return (size == end - name || (size < end - name && name[size] == '.')) && !memcmp(key, name, (size_t)size);
}

static inline const uint8_t *
after_spaces(const uint8_t *at)
{
    while (*at == ' ' || *at == '\t' || *at == '\r')
        at++;
    return at;
}

/* Return a pointer to the next quote, backslash or control character. */
ALWAYS_INLINE const uint8_t *
find_special(const uint8_t *at, const uint8_t *end)
{
    for (; end - at >= 16; at += 16) {
        Bytes bytes = load16(at);
        uint64_t found = high_bits((bytes == '"') | (bytes == '\\') | (bytes < ' '));
        if (found)
            return at + LOWEST_BIT(found);
    }
    while (*at != '"' && *at != '\\' && *at >= ' ')
        at++;
    return at;
}

/* Return the character or surrogate that the escape at `*at` stands for and move past it, or return -1. */
static inline int32_t
read_escape(const uint8_t **at)
{
    static const char SHORT[256] = {['"'] = '"',  ['\\'] = '\\', ['/'] = '/',  ['b'] = '\b',
                                    ['f'] = '\f', ['n'] = '\n',  ['r'] = '\r', ['t'] = '\t'};
    uint8_t kind = (*at)[1];
    *at += 2;
    if (kind != 'u')
        return SHORT[kind] ? SHORT[kind] : -1;
    int32_t code = 0;
    for (unsigned i = 0; i < 4; i++, ++*at) {
        unsigned digit = **at - (unsigned)'0', letter = (**at | 0x20u) - 'a';
        if (digit > 9 && letter > 5)
            return -1;
        code = code << 4 | (int32_t)choose(digit <= 9, digit, letter + 10);
    }
    return code;
}

ALWAYS_INLINE const uint8_t *
skip_string(const uint8_t *at, const uint8_t *end)
{
    for (at++; *(at = find_special(at, end)) == '\\';)
        if (read_escape(&at) < 0)
            return NULL;
    return *at == '"' ? at + 1 : NULL;
}

static inline const uint8_t *
skip_digits(const uint8_t *at)
{
    const uint8_t *first = at;
    while (*at >= '0' && *at <= '9')
        at++;
    return at > first ? at : NULL;
}

static inline const uint8_t *
skip_number(const uint8_t *at)
{
    at += *at == '-';
    at = *at == '0' ? at + 1 : skip_digits(at);
    if (at && *at == '.')
        at = skip_digits(at + 1);
    if (at && (*at == 'e' || *at == 'E'))
        at = skip_digits(at + 1 + (at[1] == '+' || at[1] == '-'));
    return at;
}

static inline const uint8_t *
skip_literal(const uint8_t *at, const char *literal)
{
    while (*literal)
        if (*at++ != *literal++)
            return NULL;
    return at;
}

/* Write the text of a valid string as UTF-8, and return the end of the output. */
static inline uint8_t *
copy_string(const uint8_t *at, const uint8_t *end, uint8_t *out)
{
    for (at++;;) {
        const uint8_t *stop = find_special(at, end);
        memcpy(out, at, (size_t)(stop - at));
        out += stop - at;
        if (*(at = stop) == '"')
            return out;
        int32_t code = read_escape(&at);
        if (code >= 0xD800 && code <= 0xDFFF) {
            const uint8_t *next = at;
            int32_t low = code < 0xDC00 && *next == '\\' ? read_escape(&next) : 0;
            bool is_pair = low >= 0xDC00 && low <= 0xDFFF;
            code = is_pair ? 0x10000 + ((code - 0xD800) << 10) + (low - 0xDC00) : 0xFFFD;
            at = is_pair ? next : at;
        }
        int more = (code >= 0x80) + (code >= 0x800) + (code >= 0x10000); /* continuation bytes */
        *out++ = (uint8_t)("\x00\xC0\xE0\xF0"[more] | code >> 6 * more);
        while (more--)
            *out++ = (uint8_t)(0x80 | (code >> 6 * more & 0x3F));
    }
}

static const uint8_t *skip_items(const uint8_t *at, const uint8_t *end, unsigned depth, Search *search,
                                 const uint8_t *name);

/* Skip any value. Unless `search` is NULL, look in it for `name`, which is the rest of the field's name. */
ALWAYS_INLINE const uint8_t *
skip_value(const uint8_t *at, const uint8_t *end, unsigned depth, Search *search, const uint8_t *name)
{
    if (*at == '"')
        return skip_string(at, end);
    if (*at == '{' || *at == '[')
        return skip_items(at, end, depth + 1, search, name);
    if (*at <= '9')
        return skip_number(at);
    return skip_literal(at, *at == 't' ? "true" : *at == 'f' ? "false" : *at == 'n' ? "null" : "NaN");
}

/* Skip one of the field's values, and write its text. Values are separated by spaces. */
ALWAYS_INLINE const uint8_t *
skip_found(const uint8_t *at, const uint8_t *end, Search *search)
{
    if (*at != '"')
        return skip_literal(at, *at == 'n' ? "null" : "NaN");
    const uint8_t *after = skip_string(at, end);
    if (after) {
        if (search->found++)
            *search->out++ = ' ';
        search->out = copy_string(at, end, search->out);
    }
    return after;
}

/* Like skip_value, for an object or a list. */
static const uint8_t *
skip_items(const uint8_t *at, const uint8_t *end, unsigned depth, Search *search, const uint8_t *name)
{
    const uint8_t close = *at == '{' ? '}' : ']';
    const size_t found_before = search ? search->found : 0;
    if (depth > DEEPEST)
        return NULL;
    if (*(at = after_spaces(at + 1)) == close)
        return at + 1;
    for (;; at = after_spaces(at + 1)) {
        if (close == ']') {
            at = skip_value(at, end, depth, search, name);
        } else {
            const uint8_t *key = at + 1;
            /* A key with an escape could be another spelling of the name. */
            if (*at != '"' || !(at = search ? skip_literal(find_special(key, end), "\"") : skip_string(at, end)))
                return NULL;
            ptrdiff_t size = at - 1 - key;
            if (*(at = after_spaces(at)) != ':')
                return NULL;
            at = after_spaces(at + 1);
            if (!search || !starts_name(key, size, name, search->end))
                at = skip_value(at, end, depth, NULL, NULL);
            else if (search->found > found_before) /* this key may take precedence over an earlier one */
                return NULL;
            else if (name + size == search->end)
                at = skip_found(at, end, search);
            else
                at = skip_value(at, end, depth, search, name + size + 1);
        }
        if (!at || *(at = after_spaces(at)) != ',')
            break;
    }
    return at && *at == close ? at + 1 : NULL;
}

#endif
