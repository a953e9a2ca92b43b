"""Abort unfinished multipart uploads on S3.

obstore cannot list them, so this module sends the requests itself. obstore still signs them, so
every kind of credentials works.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from datetime import timedelta
from importlib import import_module
from typing import Any
from urllib.parse import quote, urlencode

from wc.inputs.storage import S3, is_anonymous, require_s3_credentials, translate_errors

TIMEOUT_SECONDS = 30
#: How often to retry a request, and the HTTP statuses that are worth retrying.
RETRIES = 5
TRANSIENT_STATUSES = (429, 500, 502, 503, 504)


def abort_uploads(prefix: str) -> None:
    """Discard the unfinished multipart uploads whose URLs start with ``prefix``, if allowed to.

    S3 charges for them, and obstore leaves one behind if it is interrupted or a last chunk fails.
    """
    if not prefix.startswith(S3):
        return

    _, _, path = prefix.partition("://")
    bucket, _, key_prefix = path.partition("/")
    with suppress(OSError), translate_errors(prefix):
        require_s3_credentials()
        for key, upload_id in _uploads(bucket, key_prefix.lstrip("/")):
            with suppress(OSError):
                _request("DELETE", bucket, key, {"uploadId": upload_id})


def _uploads(bucket: str, prefix: str) -> Iterator[tuple[str, str]]:
    """Yield the key and the ID of each unfinished upload."""
    query = {"uploads": "", "prefix": prefix}
    while True:
        page = import_module("xml.etree.ElementTree").fromstring(_request("GET", bucket, "", query))
        for upload in page.iterfind("{*}Upload"):
            yield upload.findtext("{*}Key"), upload.findtext("{*}UploadId")

        next_query = query | {
            "key-marker": page.findtext("{*}NextKeyMarker", ""),
            "upload-id-marker": page.findtext("{*}NextUploadIdMarker", ""),
        }
        # A store that ignores the markers would repeat this page forever.
        if page.findtext("{*}IsTruncated") != "true" or next_query == query:
            return
        query = next_query


def _request(method: str, bucket: str, key: str, query: dict[str, str]) -> bytes:
    """Send a request, and return the body of the response. Raises OSError if it fails."""
    url = _request_url(method, bucket, quote(key), urlencode(query, quote_via=quote))

    requests = import_module("requests")
    retry = requests.adapters.Retry(
        RETRIES, backoff_factor=0.2, status_forcelist=TRANSIENT_STATUSES
    )
    proxy = os.environ.get("AWS_PROXY_URL")
    with requests.Session() as session:
        session.mount(url, requests.adapters.HTTPAdapter(max_retries=retry))
        response = session.request(
            method,
            url,
            timeout=TIMEOUT_SECONDS,
            proxies={"http": proxy, "https": proxy} if proxy else None,
            verify=import_module("ssl").get_default_verify_paths().cafile or True,  # as in obstore
        )
    response.raise_for_status()
    return bytes(response.content)


def _request_url(method: str, bucket: str, key: str, query: str) -> str:
    """Return the URL for a request with a query string, signed unless access is anonymous."""
    # Signing is the only way to learn the address from obstore, and any credentials will do.
    signed = _signed_url("GET", bucket, access_key_id="-", secret_access_key="-")  # noqa: S106
    address, _, _ = signed.partition("?")
    if is_anonymous():
        return f"{address}{key}?{query}"

    if address.endswith(f"/{bucket}/"):  # https://s3.example.com/bucket/
        endpoint = address.removesuffix(f"/{bucket}/")
        path = f"{bucket}/{key}" if key else bucket
    else:  # https://bucket.s3.example.com/
        endpoint = address.rstrip("/")
        path = key

    # obstore has no option for adding a query. However, it signs "ENDPOINT/BUCKET/" without
    # checking the bucket's name. The "#" turns the final slash into a fragment.
    fake_bucket = f"{path}?{query}#"
    signed = _signed_url(method, fake_bucket, endpoint=endpoint, virtual_hosted_style_request=False)
    url, _, _ = signed.partition("#")
    return url


def _signed_url(method: str, bucket: str, **options: Any) -> str:
    store = import_module("obstore.store").S3Store(bucket, **options)
    return str(import_module("obstore").sign(store, method, "", timedelta(minutes=15)))
