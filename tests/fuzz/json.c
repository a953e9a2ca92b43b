/* Fuzz the JSON Lines extractor against a parser that validates a line first, and then looks up the field.
 *
 * An input has one byte that selects the field's name, and then the lines. The extractor may leave any line to
 * Python, so only the lines that it accepts are compared. tests/wc/inputs/test_field_fast_paths.py compares it with
 * Python, and checks that it accepts enough of them.
 */
#include <ctype.h>

#include "cut_text.h"
#include "fields.h"

/* The functions below read a line that ends with a null byte instead of its newline. */
typedef const char *Text;

static bool
accept(Text *at, Text expected)
{
    bool found = !strncmp(*at, expected, strlen(expected));
    *at += found ? strlen(expected) : 0;
    return found;
}

static bool
accept_any(Text *at, Text characters)
{
    Text start = *at;
    *at += strspn(*at, characters);
    return *at > start;
}

static bool
punctuation(Text *at, Text expected)
{
    accept_any(at, " \t\r");
    bool found = accept(at, expected);
    accept_any(at, " \t\r");
    return found;
}

/* Read the four digits after \u. */
static unsigned
code_unit(Text *at)
{
    char digits[5] = {0};
    for (unsigned i = 0; i < 4; i++)
        EXPECT(isxdigit((uint8_t)(digits[i] = *(*at)++)));
    return (unsigned)strtoul(digits, NULL, 16);
}

static uint8_t *
put_character(uint8_t *out, unsigned point)
{
    unsigned bytes = point < 0x80 ? 1 : point < 0x800 ? 2 : point < 0x10000 ? 3 : 4;
    for (unsigned i = bytes - 1; i; i--, point /= 64)
        out[i] = (uint8_t)(0x80 + point % 64);
    out[0] = (uint8_t)(bytes == 1 ? point : 0x100 - (0x100u >> bytes) + point);
    return out + bytes;
}

/* Read a string, write its text to `out`, and return the length of that text. */
static size_t
string(Text *at, uint8_t *out)
{
    const uint8_t *start = out;
    EXPECT(accept(at, "\""));
    while (!accept(at, "\"")) {
        if (accept(at, "\\u")) {
            unsigned point = code_unit(at), low;
            Text next = *at;
            if (point / 0x400 == 0x36 && accept(&next, "\\u") && (low = code_unit(&next)) / 0x400 == 0x37) {
                point = 0x10000 + point % 0x400 * 0x400 + low % 0x400;
                *at = next;
            }
            out = put_character(out, point / 0x800 == 0x1B ? 0xFFFD : point);
        } else if (accept(at, "\\")) {
            Text escapes = "\"\\/bfnrt", escape = strchr(escapes, *(*at)++);
            EXPECT(escape && *escape);
            *out++ = (uint8_t)"\"\\/\b\f\n\r\t"[escape - escapes];
        } else {
            EXPECT((*out++ = (uint8_t)*(*at)++) >= ' ');
        }
    }
    return (size_t)(out - start);
}

static void
number(Text *at)
{
    Text digits = "0123456789";
    accept(at, "-");
    EXPECT(accept(at, "0") || accept_any(at, digits));
    EXPECT(!accept(at, ".") || accept_any(at, digits));
    if (accept(at, "e") || accept(at, "E")) {
        *at += **at == '+' || **at == '-';
        EXPECT(accept_any(at, digits));
    }
}

/* Read a value, which must be valid. If it is an object, return the last value whose key is the first `size` bytes
 * of `name`, or NULL. */
static Text
value(Text *at, Text name, size_t size, uint8_t *scratch)
{
    Text found = NULL, close = **at == '{' ? "}" : "]";
    if (**at == '"') {
        string(at, scratch);
    } else if (!accept(at, "{") && !accept(at, "[")) {
        if (!accept(at, "true") && !accept(at, "false") && !accept(at, "null") && !accept(at, "NaN"))
            number(at);
    } else if (!punctuation(at, close)) {
        do {
            if (*close == '}') {
                bool matches = string(at, scratch) == size && !memcmp(scratch, name, size);
                EXPECT(punctuation(at, ":"));
                found = matches ? *at : found;
            }
            value(at, name, size, scratch);
        } while (punctuation(at, ","));
        EXPECT(punctuation(at, close));
    }
    return found;
}

/* Write each of the field's values in valid JSON, followed by a space, and return the end of the output. */
static uint8_t *
look_up(Text json, Text name, uint8_t *out, uint8_t *scratch)
{
    if (punctuation(&json, "[")) {
        for (; *json != ']'; punctuation(&json, ",")) {
            out = look_up(json, name, out, scratch);
            value(&json, "", 0, scratch);
        }
        return out;
    }
    Text at = json, exact = value(&at, name, strlen(name), scratch);
    if (exact && *exact != 'n' && *exact != 'N') {
        out += string(&exact, out);
        *out = ' ';
        return out + 1;
    }
    uint8_t *end = out;
    for (Text dot = strchr(name, '.'); dot && end == out; dot = strchr(dot + 1, '.')) {
        at = json;
        Text outer = value(&at, name, (size_t)(dot - name), scratch);
        end = outer ? look_up(outer, dot + 1, out, scratch) : out;
    }
    return end;
}

/* Extract the field from complete lines, which must all be valid. */
static Extracted
extract(const uint8_t *data, size_t length, Text name, uint8_t *text)
{
    Extracted done = {.out = text, .bytes = length};
    char *lines = (char *)copy_of(data, length);
    uint8_t *scratch = exactly(length);
    for (char *line = lines, *end; line < lines + length; line = end + 1, done.lines++) {
        EXPECT(end = memchr(line, '\n', (size_t)(lines + length - line)));
        *end = 0;
        Text record = line + strspn(line, " \t\r"), at = record;
        if (record == end)
            continue;
        EXPECT(*record == '{');
        value(&at, "", 0, scratch);
        EXPECT(at + strspn(at, " \t\r") == end);
        uint8_t *after = look_up(record, name, done.out, scratch);
        done.missing += after == done.out;
        done.out = after - (after > done.out);
        *done.out++ = '\n';
        done.records++;
    }
    free(scratch);
    free(lines);
    return done;
}

int
LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const Text NAMES[] = {"a", "m.a", "m.m.a", "a."};
    Input input = {data, size};
    Text name = NAMES[take(&input, 1) % 4];
    size_t length;
    uint8_t *lines = take_text(&input, '\n', &length), *text = exactly(length), *expected_text = exactly(length);
    Search search = search_for((const uint8_t *)name, (const uint8_t *)name + strlen(name));
    for (size_t at = 0; at < length;) {
        Extracted done = extract_json(search, lines + at, length - at, text);
        Extracted expected = extract(lines + at, done.bytes, name, expected_text);
        EXPECT(done.records == expected.records && done.lines == expected.lines && done.missing == expected.missing);
        EXPECT(done.out - text == expected.out - expected_text);
        EXPECT(!memcmp(text, expected_text, (size_t)(done.out - text)));
        at += done.bytes;
        while (at < length && lines[at++] != '\n') /* skip the line that was left to Python */
            ;
    }
    free(expected_text);
    free(text);
    free(lines);
    return 0;
}
