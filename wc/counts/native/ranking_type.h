/* The Table methods that list words in order without creating all of their Python objects at once. This
 * file is part of _kernel.c. */
#include "ranking.h"
#include "tsv.h"

/* A group ends once its words, with one separator each, take up this many bytes. */
#define GROUP_BYTES (32u << 10)
/* A chunk of TSV ends once it has this many bytes. */
#define CHUNK_BYTES (256u << 10)

/* rank(most): return an opaque ranking for group() and tsv(), in which the top `most` words are sorted. */
static PyObject *
Table_rank(TableObject *self, PyObject *argument)
{
    size_t most = PyLong_AsSize_t(argument);
    if (PyErr_Occurred() || begin(self))
        return NULL;
    const Table *table = &self->table;
    PyObject *ranking = PyBytes_FromStringAndSize(NULL, (Py_ssize_t)(table->live * sizeof(Ranked)));
    if (ranking) {
        Ranked *words = (Ranked *)PyBytes_AsString(ranking);
        Py_BEGIN_ALLOW_THREADS
        rank_words(table, words, most < table->live ? most : table->live);
        Py_END_ALLOW_THREADS
    }
    self->busy = false;
    return ranking;
}

/* The positions from `start` up to `end` in a ranking. */
typedef struct {
    const Ranked *ranked;
    Py_ssize_t start, end;
} Cursor;

/* Parse the arguments (ranking, start, end) and claim the table. Returns -1 with an exception set on failure. */
static int
begin_reading(TableObject *self, PyObject *args, Cursor *cursor)
{
    PyObject *ranking;
    if (!PyArg_ParseTuple(args, "Snn", &ranking, &cursor->start, &cursor->end))
        return -1;
    if (cursor->start < 0 || cursor->end > PyBytes_Size(ranking) / (Py_ssize_t)sizeof(Ranked)) {
        PyErr_Format(PyExc_IndexError, "Positions %zd to %zd are outside the ranking.", cursor->start, cursor->end);
        return -1;
    }
    cursor->ranked = (const Ranked *)PyBytes_AsString(ranking);
    return begin(self);
}

/* Return the entry at the cursor and prefetch later ones, or return NULL if the ranking is out of date. */
static inline const Entry *
entry_at(const Table *table, const Cursor *cursor)
{
    const Ranked *next = cursor->ranked + cursor->start;
    if (cursor->end - cursor->start > 32 && next[32].slot < all_slots(table))
        fetch_home(table, next[32].slot);
    if (cursor->end - cursor->start > 16 && next[16].slot < all_slots(table))
        PREFETCH(word_of(table, &table->entries[next[16].slot]));
    return next->slot < all_slots(table) && table->entries[next->slot].count ? &table->entries[next->slot] : NULL;
}

/* group(ranking, start, end): return the count at position `start`, and the next words with that count. */
static PyObject *
Table_group(TableObject *self, PyObject *args)
{
    Cursor cursor;
    if (begin_reading(self, args, &cursor))
        return NULL;
    const Table *table = &self->table;
    PyObject *words = PyList_New(0);
    uint64_t count = 0;
    for (size_t bytes = 0; words && cursor.start < cursor.end && bytes < GROUP_BYTES; cursor.start++) {
        const Entry *entry = entry_at(table, &cursor);
        if (!entry) {
            failed_with(CHANGED);
            Py_CLEAR(words);
            break;
        }
        if (count && count != entry->count)
            break;
        count = entry->count;
        bytes += length_of(entry) + 1;
        PyObject *word = PyUnicode_FromStringAndSize((const char *)word_of(table, entry), (Py_ssize_t)length_of(entry));
        if (!word || PyList_Append(words, word))
            Py_CLEAR(words);
        Py_XDECREF(word);
    }
    self->busy = false;
    return words ? Py_BuildValue("KN", (unsigned long long)count, words) : NULL;
}

/* tsv(ranking, start, end): format some rows from position `start`. Returns the next position and the rows. */
static PyObject *
Table_tsv(TableObject *self, PyObject *args)
{
    Cursor cursor;
    if (begin_reading(self, args, &cursor))
        return NULL;
    uint8_t *text = NULL;
    size_t size = 0, room = 0;
    int failure = OK;
    Py_BEGIN_ALLOW_THREADS
    for (; !failure && cursor.start < cursor.end && size < CHUNK_BYTES; cursor.start++) {
        const Entry *entry = entry_at(&self->table, &cursor);
        failure = entry ? reserve(&text, &room, size + ROW_BYTES(length_of(entry)), 2 * CHUNK_BYTES) : CHANGED;
        if (!failure)
            size = (size_t)(write_row(text + size, &self->table, entry) - text);
    }
    Py_END_ALLOW_THREADS
    self->busy = false;
    PyObject *rows = failed_with(failure) ? NULL : PyBytes_FromStringAndSize((char *)text, (Py_ssize_t)size);
    free(text);
    return rows ? Py_BuildValue("nN", cursor.start, rows) : NULL;
}
