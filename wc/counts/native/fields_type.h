/* The Python bindings for extracting a field. Included by _kernel.c. */
#ifndef FAULTLINE_FIELDS_TYPE_H
#define FAULTLINE_FIELDS_TYPE_H

#include "fields.h"

/* Extract a CSV column, or a JSON field if `dialect` is NULL. */
static PyObject *
extracted(PyObject *data, const Dialect *dialect, const Search *search)
{
    const uint8_t *bytes = (const uint8_t *)PyBytes_AsString(data);
    size_t length = (size_t)PyBytes_Size(data);
    uint8_t *text = malloc(length + 1);
    if (!text)
        return PyErr_NoMemory();
    Extracted done;
    Py_BEGIN_ALLOW_THREADS
    done = dialect ? extract_csv(*dialect, bytes, length, text) : extract_json(*search, bytes, length, text);
    Py_END_ALLOW_THREADS
    PyObject *values = PyBytes_FromStringAndSize((const char *)text, done.out - text);
    free(text);
    return Py_BuildValue("Nn(nnnn)", values, (Py_ssize_t)done.missing, (Py_ssize_t)done.bytes,
                         (Py_ssize_t)done.records, (Py_ssize_t)done.lines, (Py_ssize_t)done.suspects);
}

static PyObject *
extract_column(PyObject *Py_UNUSED(module), PyObject *args)
{
    PyObject *data;
    Dialect dialect;
    return parse_records(args, &data, &dialect) ? NULL : extracted(data, &dialect, NULL);
}

static PyObject *
extract_field(PyObject *Py_UNUSED(module), PyObject *args)
{
    PyObject *data, *name;
    if (!PyArg_ParseTuple(args, "SS", &data, &name))
        return NULL;
    const uint8_t *bytes = (const uint8_t *)PyBytes_AsString(name);
    Search search = search_for(bytes, bytes + PyBytes_Size(name));
    return extracted(data, NULL, &search);
}

#endif
