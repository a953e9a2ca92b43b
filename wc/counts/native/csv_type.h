/* The Python bindings for counting CSV records. Included by _kernel.c. */
#ifndef FAULTLINE_CSV_TYPE_H
#define FAULTLINE_CSV_TYPE_H

#include "csv/column.h"

/* Parse the arguments (data, (separator, newline, crlf, padded), column, width). Returns -1 on failure. */
static int
parse_records(PyObject *args, PyObject **data, Dialect *dialect)
{
    int separator, newline, crlf, padded;
    Py_ssize_t column, width;
    if (!PyArg_ParseTuple(args, "S(CCpp)nn", data, &separator, &newline, &crlf, &padded, &column, &width))
        return -1;
    *dialect = (Dialect){(uint8_t)separator, (uint8_t)newline, crlf, padded, (size_t)column, (size_t)width};
    return 0;
}

static PyObject *
Table_count_column(TableObject *self, PyObject *args)
{
    PyObject *data;
    Dialect dialect;
    int failure;
    if (parse_records(args, &data, &dialect) || begin(self))
        return NULL;
    const uint8_t *bytes = (const uint8_t *)PyBytes_AsString(data);
    size_t length = (size_t)PyBytes_Size(data);
    Consumed consumed;
    Py_BEGIN_ALLOW_THREADS
    failure = count_column(&self->table, dialect, bytes, length, &consumed);
    Py_END_ALLOW_THREADS
    self->busy = false;
    if (failed_with(failure))
        return NULL;
    return Py_BuildValue("nnnn", (Py_ssize_t)consumed.bytes, (Py_ssize_t)consumed.records,
                         (Py_ssize_t)consumed.lines, (Py_ssize_t)consumed.suspects);
}

static PyObject *
valid_length(PyObject *Py_UNUSED(module), PyObject *data)
{
    const uint8_t *bytes = (const uint8_t *)PyBytes_AsString(data);
    return bytes ? PyLong_FromSsize_t(well_formed(bytes, bytes + PyBytes_Size(data)) - bytes) : NULL;
}

#endif
