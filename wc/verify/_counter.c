/* The table of words for the recount. wc/verify/word_table.py has the same class in Python.
 *
 * This is deliberately a textbook hash table that reads one character at a time. It must not share any code with
 * the workers' kernel. Python decodes the input, and says which characters are separators.
 */
#include <Python.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#define BATCH 64 /* words that are looked up together, so that their cache misses overlap */

typedef struct {
    uint64_t count;
    size_t length;
    char text[];
} Word;

typedef struct {
    uint32_t hash, place; /* `place` is an index into `words`, or 0 if the slot is empty */
} Slot;

typedef struct {
    const char *text;
    size_t length;
    uint64_t count;
    uint32_t hash;
} Key;

typedef struct {
    PyObject_HEAD
    Slot *slots;     /* with linear probing; their number is a power of two, and at most half are used */
    uint64_t *words; /* one Word after another, starting at index 1 */
    size_t slot_count, word_count;
    size_t taken, end, capacity; /* indexes into `words` */
    uint64_t seed;
} Table;

#define WORD(table, place) ((Word *)((table)->words + (place)))
#define UNITS(length) ((sizeof(Word) + (length) + 7) / 8) /* the room that a word takes in `words` */
#define MIX(hash, byte) (((hash) ^ (uint8_t)(byte)) * 0x9E3779B97F4A7C15u)

/* Return the slot that holds a word, or the empty slot where it belongs. */
static inline Slot *
find(const Table *table, const Key *key)
{
    for (size_t at = key->hash;; at++) {
        Slot *slot = &table->slots[at & (table->slot_count - 1)];
        const Word *word = WORD(table, slot->place);
        if (!slot->place ||
            (slot->hash == key->hash && word->length == key->length && !memcmp(word->text, key->text, key->length)))
            return slot;
    }
}

/* Make room for another word. Returns -1 if there is not enough memory. */
static int
make_room(Table *table, size_t length)
{
    size_t needed = table->end + UNITS(length), doubled = table->slot_count ? 2 * table->slot_count : 2;
    if (needed > table->capacity) {
        uint64_t *words = needed < UINT32_MAX / 2 ? realloc(table->words, 2 * needed * sizeof *words) : NULL;
        if (!words)
            return -1;
        table->words = words;
        table->capacity = 2 * needed;
    }
    if (2 * table->word_count < table->slot_count)
        return 0;
    Slot *slots = calloc(doubled, sizeof *slots);
    if (!slots)
        return -1;
    for (size_t old = 0; old < table->slot_count; old++) {
        if (!table->slots[old].place)
            continue;
        size_t at = table->slots[old].hash;
        while (slots[at & (doubled - 1)].place)
            at++;
        slots[at & (doubled - 1)] = table->slots[old];
    }
    free(table->slots);
    table->slots = slots;
    table->slot_count = doubled;
    return 0;
}

static inline Key
key_for(const Table *table, const char *text, Py_ssize_t length, uint64_t hash)
{
    __builtin_prefetch(&table->slots[hash >> 32 & (table->slot_count - 1)]);
    return (Key){text, (size_t)length, 1, (uint32_t)(hash >> 32)};
}

static inline void
prefetch(const Table *table, const Key *keys, size_t size)
{
    for (size_t i = 0; i < size; i++)
        __builtin_prefetch(WORD(table, table->slots[keys[i].hash & (table->slot_count - 1)].place));
}

/* Add the keys' counts to the table. Returns -1 if there is not enough memory. */
static int
add_keys(Table *table, const Key *keys, size_t size)
{
    prefetch(table, keys, size);
    for (const Key *key = keys; key < keys + size; key++) {
        Slot *slot = find(table, key);
        if (!slot->place) {
            if (make_room(table, key->length))
                return -1;
            slot = find(table, key);
            *slot = (Slot){key->hash, (uint32_t)table->end};
            *WORD(table, slot->place) = (Word){0, key->length};
            memcpy(WORD(table, slot->place)->text, key->text, key->length);
            table->end += UNITS(key->length);
            table->word_count++;
        }
        WORD(table, slot->place)->count += key->count;
    }
    return 0;
}

static PyObject *
Table_add_text(Table *self, PyObject *args)
{
    PyObject *text, *separators;
    int keeps_empty;
    Py_ssize_t length;
    if (!PyArg_ParseTuple(args, "USp", &text, &separators, &keeps_empty))
        return NULL;
    if (PyBytes_Size(separators) != 0x110000)
        return PyErr_Format(PyExc_ValueError, "The separators must have one byte for each code point.");
    const char *is_separator = PyBytes_AsString(separators), *start = PyUnicode_AsUTF8AndSize(text, &length);
    if (!start)
        return NULL;
    Key keys[BATCH];
    size_t size = 0;
    uint64_t hash = self->seed;
    for (const char *at = start, *end = start + length; at <= end;) { /* the text ends with a null byte */
        while ((int8_t)*at > 0 && !is_separator[(int8_t)*at]) /* the common case: ASCII within a word */
            hash = MIX(hash, *at++);
        const char *character = at;
        uint64_t longer = MIX(hash, *at);
        uint32_t point = (uint8_t)*at++;
        if (point >= 0x80) {
            int more = point >= 0xF0 ? 3 : point >= 0xE0 ? 2 : 1;
            for (point &= 0x3Fu >> more; more; more--, at++) {
                point = point << 6 | (*at & 0x3F);
                longer = MIX(longer, *at);
            }
        }
        if (!is_separator[point] && character < end) {
            hash = longer;
            continue;
        }
        if (character > start || keeps_empty)
            keys[size++] = key_for(self, start, character - start, hash);
        if (size == BATCH && add_keys(self, keys, size))
            return PyErr_NoMemory();
        size %= BATCH;
        start = at;
        hash = self->seed;
    }
    return add_keys(self, keys, size) ? PyErr_NoMemory() : Py_NewRef(Py_None);
}

/* Convert up to BATCH words of a list to keys, and return their number. Returns 0 at the end, or on an error. */
static Py_ssize_t
read_keys(const Table *table, PyObject *words, Py_ssize_t first, Key *keys)
{
    Py_ssize_t size = 0, length;
    for (; size < BATCH && first + size < PyList_Size(words); size++) {
        const char *text = PyUnicode_AsUTF8AndSize(PyList_GetItem(words, first + size), &length);
        if (!text)
            return 0;
        uint64_t hash = table->seed;
        for (Py_ssize_t i = 0; i < length; i++)
            hash = MIX(hash, text[i]);
        keys[size] = key_for(table, text, length, hash);
    }
    return size;
}

static PyObject *
Table_add(Table *self, PyObject *args)
{
    PyObject *words, *counts;
    Key keys[BATCH];
    if (!PyArg_ParseTuple(args, "O!O!", &PyList_Type, &words, &PyList_Type, &counts))
        return NULL;
    if (PyList_Size(words) != PyList_Size(counts))
        return PyErr_Format(PyExc_ValueError, "There must be one count for each word.");
    for (Py_ssize_t first = 0, size; (size = read_keys(self, words, first, keys)); first += size) {
        for (Py_ssize_t i = 0; i < size; i++)
            keys[i].count = PyLong_AsUnsignedLongLong(PyList_GetItem(counts, first + i));
        if (PyErr_Occurred())
            return NULL;
        if (add_keys(self, keys, (size_t)size))
            return PyErr_NoMemory();
    }
    return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
}

/* Append a new reference to a list. If either is NULL, or appending fails, an error is set. */
static void
append(PyObject *list, PyObject *item)
{
    if (list && item)
        PyList_Append(list, item);
    Py_XDECREF(item);
}

static PyObject *
Table_pop(Table *self, PyObject *words)
{
    PyObject *counts = PyList_New(0);
    Key keys[BATCH];
    for (Py_ssize_t first = 0, size; (size = read_keys(self, words, first, keys)); first += size) {
        prefetch(self, keys, (size_t)size);
        for (Py_ssize_t i = 0; i < size; i++) {
            uint32_t place = find(self, &keys[i])->place;
            append(counts, PyLong_FromUnsignedLongLong(place ? WORD(self, place)->count : 0));
            if (place)
                WORD(self, place)->count = 0;
        }
    }
    if (PyErr_Occurred())
        Py_CLEAR(counts);
    return counts;
}

static PyObject *
Table_take(Table *self, PyObject *limit)
{
    PyObject *words = PyList_New(0), *counts = PyList_New(0), *result = NULL;
    for (long left = PyLong_AsLong(limit); left > 0 && self->taken < self->end;) {
        Word *word = WORD(self, self->taken);
        self->taken += UNITS(word->length);
        if (word->count) {
            append(words, PyUnicode_FromStringAndSize(word->text, (Py_ssize_t)word->length));
            append(counts, PyLong_FromUnsignedLongLong(word->count));
            left--;
        }
    }
    if (!PyErr_Occurred())
        result = PyTuple_Pack(2, words, counts);
    Py_XDECREF(words);
    Py_XDECREF(counts);
    return result;
}

static PyObject *
Table_new(PyTypeObject *type, PyObject *args, PyObject *Py_UNUSED(keywords))
{
    unsigned long long seed;
    Table *self = PyArg_ParseTuple(args, "K", &seed) ? (Table *)PyType_GenericAlloc(type, 0) : NULL;
    if (!self)
        return NULL;
    self->seed = seed;
    self->end = self->taken = 1;
    if (!make_room(self, 0))
        return (PyObject *)self;
    Py_DECREF(self);
    return PyErr_NoMemory();
}

static void
Table_dealloc(Table *self)
{
    PyTypeObject *type = Py_TYPE((PyObject *)self);
    free(self->slots);
    free(self->words);
    PyObject_Free(self);
    Py_DECREF(type);
}

static PyMethodDef METHODS[] = {
    {"add_text", (PyCFunction)Table_add_text, METH_VARARGS, NULL},
    {"add", (PyCFunction)Table_add, METH_VARARGS, NULL},
    {"pop", (PyCFunction)Table_pop, METH_O, NULL},
    {"take", (PyCFunction)Table_take, METH_O, NULL},
    {NULL, NULL, 0, NULL},
};
static PyType_Slot SLOTS[] = {
    {Py_tp_new, Table_new}, {Py_tp_dealloc, Table_dealloc}, {Py_tp_methods, METHODS}, {0, NULL},
};
static PyType_Spec TABLE = {"wc.verify._counter.Table", sizeof(Table), 0, Py_TPFLAGS_DEFAULT, SLOTS};
static PyModuleDef MODULE = {PyModuleDef_HEAD_INIT, .m_name = "_counter"};

PyMODINIT_FUNC
PyInit__counter(void)
{
    PyObject *type = PyType_FromSpec(&TABLE), *module = type ? PyModule_Create(&MODULE) : NULL;
    if (module && PyModule_AddObjectRef(module, "Table", type))
        Py_CLEAR(module);
    Py_XDECREF(type);
    return module;
}
