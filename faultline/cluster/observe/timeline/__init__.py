"""Draw a recorded run as a PNG image and as a web page, for `fab timeline`."""
