"""The distributed word count. It runs on the hosts, and knows Redis but nothing of provisioning."""
