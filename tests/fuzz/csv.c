/* Fuzz the CSV parser against a state machine that reads one byte at a time.
 *
 * An input has one byte for the dialect, one for the column and width, one for the size of the chunks, and then
 * the records. tests/wc/counts/test_csv.py compares the parser with Python and pandas.
 */
#include "csv/column.h"
#include "cut_text.h"

static bool
is_blank_line(const uint8_t *line, size_t length, Dialect dialect)
{
    while (dialect.crlf && length && line[length - 1] == '\r')
        length--;
    for (size_t i = 0; i < length; i++)
        if (line[i] == dialect.separator || !memchr(" \t\n", line[i], 3))
            return false;
    return true;
}

static void
append_words(Answer *answer, const uint8_t *value, size_t length)
{
    const char *missing = ",#N/A,#N/A N/A,#NA,-1.#IND,-1.#QNAN,-NaN,-nan,1.#IND,1.#QNAN,<NA>,N/A,NA,NULL,NaN,"
                          "None,n/a,null,";
    for (; *missing; missing = strchr(missing, ',') + 1)
        if (strcspn(missing, ",") == length && !memcmp(missing, value, length)) {
            append(answer, (const uint8_t *)"nan", 3, 1);
            return;
        }
    for (size_t at = 0, start = 0; at <= length; at++)
        if (at == length || value[at] == ' ') {
            append(answer, value + start, at - start, 1);
            start = at + 1;
        }
}

/* Find the words before the first incomplete or invalid record. They are stored in `value`. */
static Consumed
parse(const uint8_t *text, size_t length, Dialect dialect, uint8_t *value, Answer *answer)
{
    enum { START, BARE, QUOTED, AFTER_QUOTE } state = START;
    Consumed consumed = {0};
    size_t start = 0, field = 0, size = 0, lines = 0, boundaries = 0;
    bool closed = false; /* the field's closing quote has been read */
    for (size_t at = 0; at < length && field < dialect.width; at++) {
        uint8_t byte = text[at];
        bool keep = false;
        lines += byte == dialect.newline;
        bool is_prose = at + 1 < length && text[at + 1] == ' ' && !dialect.padded && byte != '\t';
        boundaries += byte == dialect.separator && !is_prose;
        if (state == QUOTED) {
            keep = byte != '"';
            state = keep ? QUOTED : AFTER_QUOTE;
        } else if (byte == '"' && state != BARE) {
            keep = state == AFTER_QUOTE;
            state = QUOTED;
        } else if (byte == dialect.separator) {
            field++;
            state = START;
        } else if (byte == dialect.newline) {
            for (size_t i = at; dialect.crlf && field == dialect.column && i > start && text[i - 1] == '\r'; i--)
                size--;
            if (boundaries > field && field + 1 < dialect.width)
                break;
            bool is_suspect = boundaries > field && memchr(text + start, dialect.newline, at - start);
            if (!is_blank_line(text + start, at - start, dialect)) {
                append_words(answer, value, size);
                consumed = (Consumed){at + 1, consumed.records + 1, lines, consumed.suspects + is_suspect};
            }
            value += size;
            start = at + 1;
            field = size = boundaries = 0;
            state = START;
        } else if (!(byte == ' ' && state == START && field && dialect.padded)) {
            closed = state == AFTER_QUOTE || (state == BARE && closed);
            if (closed && byte != '\r' && (byte != ' ' || text[at - 1] == '\r'))
                break;
            keep = true;
            state = BARE;
        }
        if (keep && field == dialect.column)
            value[size++] = byte;
    }
    settle(answer);
    return consumed;
}

int
LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    Input input = {data, size};
    size_t style = take(&input, 1), shape = take(&input, 1), step = take(&input, 1), length;
    size_t ending = style / 8 % 3, width = shape % 8 + 1;
    Dialect dialect = {",;\t|"[style % 4], "\n\n\r"[ending], ending == 1, style / 4 % 2, shape / 8 % width, width};
    uint8_t *text = take_text(&input, (char)dialect.newline, &length), *values = exactly(length);
    Answer answer = {0};
    Consumed expected = parse(text, length, dialect, values, &answer), total = {0}, some;

    Table table = {0};
    EXPECT(begin_table(&table, step) == OK);
    for (size_t end = 0; end < length;) {
        end += step + (end - total.bytes); /* like the Python caller, double the unread input and retry */
        end = step && end < length ? end : length;
        uint8_t *chunk = copy_of(text + total.bytes, end - total.bytes);
        EXPECT(count_column(&table, dialect, chunk, end - total.bytes, &some) == OK);
        total = (Consumed){total.bytes + some.bytes, total.records + some.records, total.lines + some.lines,
                           total.suspects + some.suspects};
        free(chunk);
    }
    EXPECT(total.bytes == expected.bytes && total.records == expected.records && total.lines == expected.lines);
    EXPECT(total.suspects == expected.suspects);
    check_table(&table, &answer, 3);
    free_table(&table);
    free(answer.words);
    free(values);
    free(text);
    return 0;
}
