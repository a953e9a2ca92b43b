from tests.wc.support.reused_cluster import make_stepped, module_cluster  # noqa: F401
