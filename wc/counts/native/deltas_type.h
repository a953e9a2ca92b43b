/* The functions that work with deltas: check, add, subtract, pack and divide. Included by _kernel.c.
 *
 * Deltas are validated before any of them is applied. Checksums come from the xxhash package.
 */
#ifndef FAULTLINE_DELTAS_H
#define FAULTLINE_DELTAS_H

static PyObject *
digest_of(const uint8_t *bytes, size_t length)
{
    PyObject *view = PyMemoryView_FromMemory((char *)bytes, (Py_ssize_t)length, PyBUF_READ);
    PyObject *digest = view ? PyObject_CallFunctionObjArgs(xxh3_128, view, NULL) : NULL;
    Py_XDECREF(view);
    return digest;
}

/* Check a delta's magic number, version and checksum. Returns an error message, or NULL on success. The
 * message is empty if an exception is already set or the version is unknown. */
static const char *
check_head(const uint8_t *at, size_t size)
{
    if (size < HEADER || memcmp(at, FORMAT, 3))
        return "This is not a delta.";
    PyObject *digest = at[3] == FORMAT[3] ? digest_of(at + BODY, size - BODY) : NULL;
    if (!digest)
        return "";
    bool equal = memcmp(PyBytes_AsString(digest), at + 4, 16) == 0;
    Py_DECREF(digest);
    return equal ? NULL : "The counts are corrupt (checksum mismatch) and must be fetched again or recomputed.";
}

/* Fully validate a delta. If it is invalid, set an exception and return true. `packed` must be a bytes
 * object so that other threads cannot modify it. */
static bool
is_refused(PyObject *packed, Delta *delta)
{
    char *at;
    Py_ssize_t size;
    if (PyBytes_AsStringAndSize(packed, &at, &size))
        return true;
    const char *wrong = check_head((const uint8_t *)at, (size_t)size);
    if (!wrong) {
        Py_BEGIN_ALLOW_THREADS
        wrong = read_delta((const uint8_t *)at, (size_t)size, delta);
        Py_END_ALLOW_THREADS
    }
    if (wrong && *wrong)
        PyErr_SetString(BadDelta, wrong);
    else if (wrong && !PyErr_Occurred())
        PyErr_Format(BadDelta,
                     "These counts use format version %d, but this release of faultline only "
                     "supports version %d. Run the job again from scratch.",
                     (uint8_t)at[3], FORMAT[3]);
    return wrong != NULL;
}

#define CHECKED "wc.counts._kernel.checked"

/* Valid deltas, and the tuple that keeps their bytes alive. Python sees this as a capsule. */
typedef struct {
    PyObject *packed;
    size_t many;
    Delta deltas[];
} Checked;

static void
free_checked(PyObject *capsule)
{
    Checked *checked = PyCapsule_GetPointer(capsule, CHECKED);
    Py_DECREF(checked->packed);
    free(checked);
}

static PyObject *
check(PyObject *Py_UNUSED(module), PyObject *args)
{
    size_t many = (size_t)PyTuple_Size(args), good = 0;
    Checked *checked = malloc(sizeof *checked + many * sizeof(Delta));
    if (!checked)
        return PyErr_NoMemory();
    while (good < many && !is_refused(PyTuple_GetItem(args, (Py_ssize_t)good), &checked->deltas[good]))
        good++;
    PyObject *capsule = good == many ? PyCapsule_New(checked, CHECKED, free_checked) : NULL;
    if (!capsule) {
        free(checked);
        return NULL;
    }
    checked->packed = Py_NewRef(args);
    checked->many = many;
    return capsule;
}

static PyObject *
Table_add(TableObject *self, PyObject *capsule)
{
    const Checked *checked = PyCapsule_GetPointer(capsule, CHECKED);
    if (!checked || begin(self))
        return NULL;
    Delta *deltas = malloc((checked->many + 1) * sizeof *deltas); /* a copy, because adding moves their cursors */
    int failure = NO_MEMORY;
    if (deltas) {
        memcpy(deltas, checked->deltas, checked->many * sizeof *deltas);
        Py_BEGIN_ALLOW_THREADS
        failure = add_deltas(&self->table, deltas, checked->many);
        Py_END_ALLOW_THREADS
    }
    free(deltas);
    self->busy = false;
    if (failed_with(failure))
        return NULL;
    return Py_NewRef(Py_None);
}

static PyObject *
Table_subtract(TableObject *self, PyObject *packed)
{
    Delta delta;
    Lack lack;
    if (begin(self))
        return NULL;
    bool done = false, refused = is_refused(packed, &delta);
    if (!refused) {
        Py_BEGIN_ALLOW_THREADS
        done = subtract_delta(&self->table, &delta, &lack);
        Py_END_ALLOW_THREADS
    }
    self->busy = false;
    if (done)
        return Py_NewRef(Py_None);
    PyObject *text = refused ? NULL
                             : PyUnicode_DecodeUTF8((const char *)lack.bytes,
                                                    (Py_ssize_t)lack.length, "strict");
    if (text)
        PyErr_Format(PyExc_ValueError, "Cannot subtract %llu from the count for %.80R, which is only %llu.",
                     (unsigned long long)lack.count, text, (unsigned long long)lack.have);
    Py_XDECREF(text);
    return NULL;
}

/* Fill in the checksum of a new delta, which is safe because the bytes object has not been shared yet.
 * Returns the delta, or releases it and returns NULL with an exception set. */
static PyObject *
with_checksum(PyObject *packed)
{
    uint8_t *at = (uint8_t *)PyBytes_AsString(packed);
    PyObject *digest = digest_of(at + BODY, (size_t)PyBytes_Size(packed) - BODY);
    if (digest)
        memcpy(at + 4, PyBytes_AsString(digest), 16);
    else
        Py_CLEAR(packed);
    Py_XDECREF(digest);
    return packed;
}

static PyObject *
Table_pack(TableObject *self, PyObject *Py_UNUSED(ignored))
{
    Packing packing = {0};
    int failure;
    if (begin_reading(self))
        return NULL;
    Py_BEGIN_ALLOW_THREADS
    failure = order_words(&self->table, &packing);
    Py_END_ALLOW_THREADS
    PyObject *packed =
        failed_with(failure) ? NULL : PyBytes_FromStringAndSize(NULL, (Py_ssize_t)packing.size);
    if (packed) {
        uint8_t *at = (uint8_t *)PyBytes_AsString(packed);
        Py_BEGIN_ALLOW_THREADS
        pack_into(at, &self->table, &packing);
        Py_END_ALLOW_THREADS
        packed = with_checksum(packed);
    }
    free(packing.rows);
    self->busy = false;
    return packed;
}

static PyObject *
Table_pack_with_unusual(TableObject *self, PyObject *Py_UNUSED(ignored))
{
    PyObject *packed = Table_pack(self, NULL), *words = NULL;
    if (!packed)
        return NULL;
    Delta delta = {0};
    uint8_t *text = NULL;
    size_t room = 0, size = 0;
    (void)read_header((const uint8_t *)PyBytes_AsString(packed), (size_t)PyBytes_Size(packed), &delta);
    if (!failed_with(write_unusual(&delta, &text, &room, &size)))
        words = PyUnicode_FromStringAndSize((char *)text, (Py_ssize_t)size);
    free(text);
    PyObject *both = words ? PyTuple_Pack(2, packed, words) : NULL;
    Py_DECREF(packed);
    Py_XDECREF(words);
    return both;
}

static PyObject *
divide(PyObject *Py_UNUSED(module), PyObject *args)
{
    PyObject *packed;
    int parts;
    Delta rest;
    if (!PyArg_ParseTuple(args, "Si", &packed, &parts) || is_refused(packed, &rest))
        return NULL;
    PyObject *all = PyList_New(0);
    for (int number = 0; all && number < parts; number++) {
        Part part = take_part(&rest, (uint32_t)number, (uint32_t)parts);
        PyObject *one = PyBytes_FromStringAndSize(NULL, (Py_ssize_t)part.size);
        if (one) {
            write_part((uint8_t *)PyBytes_AsString(one), &part);
            one = with_checksum(one);
        }
        if (!one || PyList_Append(all, one))
            Py_CLEAR(all);
        Py_XDECREF(one);
    }
    return all;
}

#endif
