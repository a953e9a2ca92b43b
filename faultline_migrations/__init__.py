"""Convert the data of earlier releases, so that no other package has to know about them."""
