"""Plan a partition's iptables rules, and measure their effect. Runs on the controller."""
