"""Install and start the inventory's [[programs]], and wait until they are ready."""
