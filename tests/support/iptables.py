"""Choose between the two back ends of iptables."""

BACKENDS = ("nft", "legacy")


def link_backend(backend, folder):
    """Create links to a back end's programs in ``folder``, and return a PATH that prefers them."""
    for program in ("iptables", "ip6tables"):
        for suffix in ("", "-restore", "-save"):
            link = folder / f"{program}{suffix}"
            link.symlink_to(f"/usr/sbin/{program}-{backend}{suffix}")
    return f"{folder}:/usr/sbin:/usr/bin:/sbin:/bin"
