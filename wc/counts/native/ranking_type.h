/* The functions that list a table's words in order without creating all of their Python objects at once.
 * This file is part of _kernel.c. */
#include "ranking.h"
#include "resp.h"
#include "tsv.h"

/* A group ends once its words, with one separator each, take up this many bytes. */
#define GROUP_BYTES (32u << 10)
/* A chunk of TSV ends once it has this many bytes. */
#define CHUNK_BYTES (256u << 10)

#define CAPSULE "wc.counts._kernel.ranking"

/* A ranking, which is valid only until its table changes. Python sees it as a capsule. */
typedef struct {
    Ranking ranking;
    TableObject *owner; /* a strong reference */
    uint64_t changes;
} Reader;

static void
free_reader(Reader *reader)
{
    free_block(reader->ranking.block);
    Py_DECREF(reader->owner);
    free(reader);
}

static void
free_capsule(PyObject *capsule)
{
    free_reader(PyCapsule_GetPointer(capsule, CAPSULE));
}

/* rank(most): return a ranking of the top `most` words, for the functions below. */
static PyObject *
Table_rank(TableObject *self, PyObject *argument)
{
    size_t most = PyLong_AsSize_t(argument);
    if (PyErr_Occurred())
        return NULL;
    Reader *reader = malloc(sizeof *reader);
    if (!reader)
        return PyErr_NoMemory();
    *reader = (Reader){.owner = (TableObject *)Py_NewRef((PyObject *)self), .changes = self->changes};
    PyObject *capsule = NULL;
    if (!begin_reading(self)) {
        int failure;
        Py_BEGIN_ALLOW_THREADS
        failure = begin_ranking(&self->table, &reader->ranking, most);
        Py_END_ALLOW_THREADS
        self->busy = false;
        capsule = failed_with(failure) ? NULL : PyCapsule_New(reader, CAPSULE, free_capsule);
    }
    if (!capsule)
        free_reader(reader);
    return capsule;
}

/* Claim a ranking's table. Returns NULL with an exception set on failure. */
static Reader *
resume(PyObject *capsule)
{
    Reader *reader = PyCapsule_GetPointer(capsule, CAPSULE);
    if (reader && reader->changes != reader->owner->changes) {
        PyErr_SetString(PyExc_RuntimeError, "The tally changed after it was ranked.");
        return NULL;
    }
    return !reader || begin_reading(reader->owner) ? NULL : reader;
}

static PyObject *
next_group(PyObject *Py_UNUSED(module), PyObject *capsule)
{
    Reader *reader = resume(capsule);
    if (!reader)
        return NULL;
    const Table *table = &reader->owner->table;
    const Entry *entry;
    PyObject *words = PyList_New(0);
    uint64_t count = 0;
    for (size_t bytes = 0; words && bytes < GROUP_BYTES && (entry = peek_word(table, &reader->ranking));) {
        if (count && count != entry->count)
            break;
        skip_word(&reader->ranking);
        count = entry->count;
        bytes += length_of(entry) + 1;
        PyObject *word = PyUnicode_FromStringAndSize((const char *)word_of(table, entry), (Py_ssize_t)length_of(entry));
        if (!word || PyList_Append(words, word))
            Py_CLEAR(words);
        Py_XDECREF(word);
    }
    reader->owner->busy = false;
    return words ? Py_BuildValue("KN", (unsigned long long)count, words) : NULL;
}

static PyObject *
next_rows(PyObject *Py_UNUSED(module), PyObject *capsule)
{
    Reader *reader = resume(capsule);
    if (!reader)
        return NULL;
    const Table *table = &reader->owner->table;
    uint8_t *text = NULL;
    size_t size = 0, room = 0;
    int failure = OK;
    Py_BEGIN_ALLOW_THREADS
    for (const Entry *entry; size < CHUNK_BYTES && (entry = peek_word(table, &reader->ranking));) {
        if ((failure = reserve(&text, &room, size + ROW_BYTES(length_of(entry)), 2 * CHUNK_BYTES)))
            break;
        size = (size_t)(write_row(text + size, table, entry) - text);
        skip_word(&reader->ranking);
    }
    Py_END_ALLOW_THREADS
    reader->owner->busy = false;
    PyObject *rows = failed_with(failure) ? NULL : PyBytes_FromStringAndSize((char *)text, (Py_ssize_t)size);
    free(text);
    return rows;
}

static PyObject *
next_pairs(PyObject *Py_UNUSED(module), PyObject *args)
{
    PyObject *capsule;
    Py_ssize_t most, pairs = 0;
    Reader *reader = PyArg_ParseTuple(args, "On", &capsule, &most) ? resume(capsule) : NULL;
    if (!reader)
        return NULL;
    const Table *table = &reader->owner->table;
    uint8_t *text = NULL;
    size_t size = 0, room = 0;
    int failure = OK;
    for (const Entry *entry; pairs < most && (entry = peek_word(table, &reader->ranking)); pairs++) {
        if ((failure = reserve(&text, &room, size + PAIR_BYTES(length_of(entry)), GROUP_BYTES)))
            break;
        size = (size_t)(write_pair(text + size, table, entry) - text);
        skip_word(&reader->ranking);
    }
    reader->owner->busy = false;
    PyObject *encoded = failed_with(failure) ? NULL : PyBytes_FromStringAndSize((char *)text, (Py_ssize_t)size);
    free(text);
    return encoded ? Py_BuildValue("nN", pairs, encoded) : NULL;
}
