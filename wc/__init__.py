"""The distributed word count. It runs on the hosts and is independent of provisioning."""
