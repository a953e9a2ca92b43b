/* The Table methods that list words in order without creating all of their Python objects at once. This
 * file is part of _kernel.c. */
#include "ranking.h"

/* A group ends once its words, with one separator each, take up this many bytes. */
#define GROUP_BYTES (32u << 10)

/* rank(most): return an opaque ranking for group(), in which the top `most` words are sorted. */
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

/* group(ranking, start, end): return the count at position `start`, and the next words with that count. */
static PyObject *
Table_group(TableObject *self, PyObject *args)
{
    PyObject *ranking;
    Py_ssize_t start, end;
    if (!PyArg_ParseTuple(args, "Snn", &ranking, &start, &end))
        return NULL;
    if (start < 0 || end > PyBytes_Size(ranking) / (Py_ssize_t)sizeof(Ranked))
        return PyErr_Format(PyExc_IndexError, "Positions %zd to %zd are outside the ranking.", start, end);
    if (begin(self))
        return NULL;
    const Table *table = &self->table;
    const Ranked *ranked = (const Ranked *)PyBytes_AsString(ranking);
    PyObject *words = PyList_New(0);
    uint64_t count = 0;
    for (size_t bytes = 0; words && start < end && bytes < GROUP_BYTES; start++) {
        if (end - start > 16 && ranked[start + 16].slot < all_slots(table))
            PREFETCH(&table->entries[ranked[start + 16].slot]);
        if (end - start > 8 && ranked[start + 8].slot < all_slots(table))
            PREFETCH(word_of(table, &table->entries[ranked[start + 8].slot]));
        if (ranked[start].slot >= all_slots(table) || !table->entries[ranked[start].slot].count) {
            PyErr_SetString(PyExc_RuntimeError, "The tally changed after it was ranked.");
            Py_CLEAR(words);
            break;
        }
        const Entry *entry = &table->entries[ranked[start].slot];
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
