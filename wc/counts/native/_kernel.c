/* The C extension that counts words and sums deltas. See wc/counts/kernel.py for the kernel interface.
 *
 * A Table maps words to counts (table/table.h). Its input can be text (scan/text.h), CSV records
 * (csv_type.h), a list of words, or deltas (deltas_type.h).
 *
 * The GIL is released while scanning text, validating and adding deltas, and sorting words. A Table is
 * not thread-safe. If two threads use it at once, the second one gets an error.
 */
#ifndef Py_LIMITED_API
#define Py_LIMITED_API 0x030B0000 /* a single build works on Python 3.11 and later */
#endif
/* Avoid the Py_RETURN_ macros and # formats, which break on older Pythons when built with newer headers.
 * The 3.12 macros omit a reference that 3.11 needs, and 3.13 ignores PY_SSIZE_T_CLEAN. */
#include <Python.h>
#if defined(__GLIBC__)
#include <malloc.h>
#endif

#include "deltas/divide.h"
#include "deltas/fold.h"
#include "deltas/pack.h"
#include "deltas/unusual.h"
#include "scan/text.h"

typedef struct {
    PyObject_HEAD
    bool busy;
    uint64_t changes; /* number of calls that may have changed the table */
    Table table;
} TableObject;

static PyTypeObject *TableType;
static PyObject *BadText;  /* (offset, up to four bytes starting at that offset) */
static PyObject *LongWord;
static PyObject *BadDelta; /* (reason) */
static PyObject *xxh3_128; /* computes delta checksums */

static int
begin_reading(TableObject *self)
{
    if (self->busy) {
        PyErr_SetString(PyExc_RuntimeError, "This tally is in use by another thread.");
        return -1;
    }
    self->busy = true;
    return 0;
}

static int
begin(TableObject *self)
{
    self->changes += !self->busy;
    return begin_reading(self);
}

/* Set the Python exception for an error code and return true, or return false if the code is OK. */
static bool
failed_with(int failure)
{
    if (failure == NO_MEMORY)
        PyErr_NoMemory();
    else if (failure == LONG_WORD)
        PyErr_SetNone(LongWord);
    else if (failure == TOO_LARGE)
        PyErr_SetString(PyExc_OverflowError, "The tally is too large. It is limited to 2^32 distinct words, "
                                             "2^32 bytes per word and a total count that fits in 64 bits.");
    return failure != OK;
}

static PyObject *
Table_new(PyTypeObject *type, PyObject *args, PyObject *Py_UNUSED(kwargs))
{
    unsigned long long random;
    int parts = 1;
    if (!PyArg_ParseTuple(args, "K|i", &random, &parts))
        return NULL;
    allocfunc allocate = (allocfunc)PyType_GetSlot(type, Py_tp_alloc);
    TableObject *self = (TableObject *)allocate(type, 0); /* zeroed */
    if (self && failed_with(begin_table(&self->table, random)))
        Py_CLEAR(self);
    if (self && parts > 1)
        self->table.parts = (uint32_t)parts;
    return (PyObject *)self;
}

static void
Table_dealloc(TableObject *self)
{
    free_table(&self->table);
    PyTypeObject *type = Py_TYPE((PyObject *)self);
    freefunc release = (freefunc)PyType_GetSlot(type, Py_tp_free);
    release(self);
    Py_DECREF(type);
}

/* Feed a chunk of text to a table, or finish the text if `piece` is NULL. Returns None, or NULL with an
 * exception set. */
static PyObject *
fed(TableObject *self, const Py_buffer *piece, TableObject *wide)
{
    if (begin(self))
        return NULL;
    if (wide && begin(wide)) {
        self->busy = false;
        return NULL;
    }
    Table *table = &self->table, *others = wide ? &wide->table : NULL;
    int failure;
    Py_BEGIN_ALLOW_THREADS
    failure = piece ? feed(table, others, piece->buf, (size_t)piece->len) : finish(table, others);
    Py_END_ALLOW_THREADS
    self->busy = false;
    if (wide)
        wide->busy = false;
    if (failure == BAD_TEXT) {
        size_t left = table->end - table->valid;
        PyObject *bytes = PyBytes_FromStringAndSize((const char *)table->buffer + table->valid,
                                                    (Py_ssize_t)(left < 4 ? left : 4));
        PyObject *value = Py_BuildValue("(KN)", (unsigned long long)(table->offset + table->valid), bytes);
        PyErr_SetObject(BadText, value);
        Py_XDECREF(value);
        return NULL;
    }
    if (failed_with(failure))
        return NULL;
    return Py_NewRef(Py_None);
}

static PyObject *
Table_feed(TableObject *self, PyObject *args)
{
    Py_buffer piece;
    TableObject *wide = NULL;
    if (!PyArg_ParseTuple(args, "y*|O!", &piece, TableType, &wide))
        return NULL;
    PyObject *done = fed(self, &piece, wide);
    PyBuffer_Release(&piece);
    return done;
}

static PyObject *
Table_finish(TableObject *self, PyObject *args)
{
    TableObject *wide = NULL;
    return PyArg_ParseTuple(args, "|O!", TableType, &wide) ? fed(self, NULL, wide) : NULL;
}

static PyObject *
Table_clear(TableObject *self, PyObject *Py_UNUSED(ignored))
{
    if (begin(self))
        return NULL;
    int failure = empty_table(&self->table);
    self->busy = false;
    if (failed_with(failure))
        return NULL;
    return Py_NewRef(Py_None);
}

/* Convert a str to a Word that borrows the str's buffer. Sets an exception and returns -1 if the str is
 * too long or cannot be encoded as UTF-8. */
static int
word_from(const Table *table, PyObject *text, Word *word)
{
    Py_ssize_t length;
    const char *bytes = PyUnicode_AsUTF8AndSize(text, &length);
    if (!bytes)
        return -1;
    if ((size_t)length > UINT32_MAX) {
        failed_with(TOO_LARGE);
        return -1;
    }
    *word = word_at(table, (const uint8_t *)bytes, (size_t)length, false);
    return 0;
}

/* count(words, times): add `times` to the count of each word in a list. */
static PyObject *
Table_count(TableObject *self, PyObject *args)
{
    PyObject *words;
    unsigned long long times = 1;
    if (!PyArg_ParseTuple(args, "O!|K", &PyList_Type, &words, &times) || begin(self))
        return NULL;
    Table *table = &self->table;
    int raised = 0;
    for (Py_ssize_t i = 0; !raised && i < PyList_Size(words); i++) {
        Word word;
        raised = failed_with(reserve_words(table, 1)) ||
                 word_from(table, PyList_GetItem(words, i), &word) ||
                 failed_with(add_at(table, &word, times));
        table->total += raised ? 0 : times;
    }
    self->busy = false;
    if (raised)
        return NULL;
    return Py_NewRef(Py_None);
}

#include "csv_type.h"
#include "deltas_type.h"
#include "fields_type.h"
#include "ranking_type.h"

static PyObject *
pair_of(const Table *table, const Entry *entry)
{
    PyObject *word = PyUnicode_FromStringAndSize((const char *)word_of(table, entry), (Py_ssize_t)length_of(entry));
    return Py_BuildValue("(NK)", word, (unsigned long long)entry->count);
}

/* rows(first, most): read up to `most` words, starting at slot `first`. Returns the next slot (0 when
 * done) and a list of (word, count) pairs. */
static PyObject *
Table_rows(TableObject *self, PyObject *args)
{
    Py_ssize_t first, most;
    if (!PyArg_ParseTuple(args, "nn", &first, &most))
        return NULL;
    if (begin_reading(self))
        return NULL;
    const Table *table = &self->table;
    PyObject *rows = PyList_New(0);
    size_t number = first < 0 ? 0 : (size_t)first;
    for (; rows && number < all_slots(table) && PyList_Size(rows) < most; number++) {
        const Entry *entry = &table->entries[number];
        if (!entry->count)
            continue;
        PyObject *row = pair_of(table, entry);
        if (!row || PyList_Append(rows, row))
            Py_CLEAR(rows);
        Py_XDECREF(row);
    }
    size_t next = number < all_slots(table) ? number : 0;
    self->busy = false;
    return rows ? Py_BuildValue("nN", (Py_ssize_t)next, rows) : NULL;
}

static PyObject *
Table_get(TableObject *self, PyObject *text)
{
    Word word;
    if (word_from(&self->table, text, &word) || begin_reading(self))
        return NULL;
    uint64_t count = find(&self->table, &word)->count;
    self->busy = false;
    return PyLong_FromUnsignedLongLong(count);
}

static Py_ssize_t
Table_length(TableObject *self)
{
    return (Py_ssize_t)self->table.live;
}

static PyObject *
Table_total(TableObject *self, void *Py_UNUSED(closure))
{
    return PyLong_FromUnsignedLongLong(self->table.total);
}

static PyObject *
Table_memory(TableObject *self, void *Py_UNUSED(closure))
{
    return PyLong_FromSize_t(memory_of(&self->table));
}

static PyMethodDef Table_methods[] = {
    {"feed", (PyCFunction)Table_feed, METH_VARARGS,
     "feed(piece[, wide]): Count the whitespace-separated words in the next chunk of UTF-8. If `wide` is "
     "given, count runs of lowercased ASCII letters and non-ASCII characters instead, and put the runs "
     "that are not pure ASCII in `wide`. Raises BadText(offset, bytes) or LongWord."},
    {"finish", (PyCFunction)Table_finish, METH_VARARGS,
     "finish([wide]): Count the last word of the text. Raises the same exceptions as feed()."},
    {"count", (PyCFunction)Table_count, METH_VARARGS,
     "count(words, times=1): Add `times` to the count of each word in a list."},
    {"count_column", (PyCFunction)Table_count_column, METH_VARARGS,
     "count_column(data, (separator, newline, crlf, padded), column, width): Count the words in the valid CSV "
     "records at the start of `data`. Returns the number of bytes, records, lines and suspect records consumed."},
    {"add", (PyCFunction)Table_add, METH_O, "Add the deltas that check() returned."},
    {"subtract", (PyCFunction)Table_subtract, METH_O,
     "Subtract a delta. Raises BadDelta, or ValueError if a count would become negative."},
    {"pack", (PyCFunction)Table_pack, METH_NOARGS, "Return all counts as one delta."},
    {"pack_with_unusual", (PyCFunction)Table_pack_with_unusual, METH_NOARGS,
     "Return the result of pack() and the words that may need NFC normalization or contain a byte order "
     "mark, each followed by a space."},
    {"clear", (PyCFunction)Table_clear, METH_NOARGS, "Remove all words."},
    {"rank", (PyCFunction)Table_rank, METH_O, "Return an opaque ranking of the k most frequent words."},
    {"rows", (PyCFunction)Table_rows, METH_VARARGS,
     "rows(first, most): Return the next cursor (0 when done) and up to `most` (word, count) pairs."},
    {"get", (PyCFunction)Table_get, METH_O, "Return the count of a word."},
    {NULL, NULL, 0, NULL},
};

static PyGetSetDef Table_properties[] = {
    {"total", (getter)Table_total, NULL, "The sum of all counts.", NULL},
    {"memory", (getter)Table_memory, NULL, "The table's memory usage in bytes.", NULL},
    {NULL, NULL, NULL, NULL, NULL},
};

static PyType_Slot Table_slots[] = {
    {Py_tp_doc, "Table(random, parts=1): A hash table that maps words to counts."},
    {Py_tp_new, Table_new},
    {Py_tp_dealloc, Table_dealloc},
    {Py_sq_length, Table_length},
    {Py_tp_methods, Table_methods},
    {Py_tp_getset, Table_properties},
    {0, NULL},
};

static PyType_Spec Table_spec = {
    .name = "wc.counts._kernel.Table",
    .basicsize = sizeof(TableObject),
    .flags = Py_TPFLAGS_DEFAULT,
    .slots = Table_slots,
};

static PyObject *
trim_heap(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(ignored))
{
#if defined(__GLIBC__)
    Py_BEGIN_ALLOW_THREADS
    (void)malloc_trim(0);
    Py_END_ALLOW_THREADS
#endif
    return Py_NewRef(Py_None);
}

static PyMethodDef kernel_functions[] = {
    {"check", check, METH_VARARGS, "Validate deltas for Table.add(). Raises BadDelta."},
    {"divide", divide, METH_VARARGS, "divide(delta, parts): Return one delta per hash range. Raises BadDelta."},
    {"extract_column", extract_column, METH_VARARGS, "Return a CSV column's text. Takes count_column()'s arguments."},
    {"extract_field", extract_field, METH_VARARGS, "extract_field(data, name): Return a JSON Lines field's text."},
    {"next_group", next_group, METH_O, "Return a ranking's next count (0 at the end) and some words that have it."},
    {"next_pairs", next_pairs, METH_VARARGS, "next_pairs(ranking, most): Encode the next words for ZADD."},
    {"next_rows", next_rows, METH_O, "Return a ranking's next rows as TSV, or no bytes at the end."},
    {"trim_heap", trim_heap, METH_NOARGS, "Return the C library's unused memory to the operating system."},
    {"valid_length", valid_length, METH_O, "Return the length of the longest prefix that is valid UTF-8."},
    {NULL, NULL, 0, NULL},
};

static struct PyModuleDef kernel_module = {
    PyModuleDef_HEAD_INIT,
    .m_name = "wc.counts._kernel",
    .m_doc = "The C implementation of word counting. Import wc.counts.kernel instead of this module.",
    .m_size = -1,
    .m_methods = kernel_functions,
};

PyMODINIT_FUNC
PyInit__kernel(void)
{
    PyObject *xxhash = PyImport_ImportModule("xxhash");
    if (!xxhash)
        return NULL;
    xxh3_128 = PyObject_GetAttrString(xxhash, "xxh3_128_digest");
    Py_DECREF(xxhash);
    if (!xxh3_128)
        return NULL;
    PyObject *module = PyModule_Create(&kernel_module);
    PyObject *type = module ? PyType_FromSpec(&Table_spec) : NULL;
    if (!type) {
        Py_XDECREF(module);
        return NULL;
    }
    BadText = PyErr_NewException("wc.counts._kernel.BadText", PyExc_ValueError, NULL);
    LongWord = PyErr_NewException("wc.counts._kernel.LongWord", PyExc_ValueError, NULL);
    BadDelta = PyErr_NewException("wc.counts._kernel.BadDelta", PyExc_ValueError, NULL);
    if (!BadText || !LongWord || !BadDelta || PyModule_AddObjectRef(module, "BadText", BadText) < 0 ||
        PyModule_AddObjectRef(module, "LongWord", LongWord) < 0 ||
        PyModule_AddObjectRef(module, "BadDelta", BadDelta) < 0 ||
        PyModule_AddObjectRef(module, "Table", type) < 0) {
        Py_CLEAR(module);
    }
    TableType = (PyTypeObject *)type; /* never released, like the exception types */
    return module;
}
