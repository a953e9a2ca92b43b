"""Check for S3 credentials, and make the requests that obstore cannot.

obstore rejects a whole page of a listing if it cannot represent one key, such as `logs//a.txt`.
Resuming after that key would lose the ones before it, so this module requests the pages itself.
obstore still signs the requests, so every kind of credentials works.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from datetime import timedelta
from functools import cache
from importlib import import_module
from typing import Any
from urllib.parse import quote, unquote_plus, urlencode

from wc.inputs.storage import S3, is_anonymous, translate_errors

TIMEOUT_SECONDS = 30


def require_credentials(url: str) -> None:
    """Raise StorageError if this is an S3 URL and there are no credentials.

    Outside AWS, an ordinary request would keep retrying the metadata service for much longer.
    """
    if url.startswith(S3) and "AWS_ACCESS_KEY_ID" not in os.environ and not is_anonymous():
        with translate_errors(url):
            _fetch_credentials(url.split("/")[2])


@cache
def _fetch_credentials(bucket: str) -> None:
    _signed_url(bucket, retry_config={"max_retries": 2})


def list_directory(directory: str) -> Iterator[dict[str, Any]]:
    """Yield an fsspec ``info`` dictionary for each entry in "bucket/prefix/"."""
    bucket, _, prefix = directory.partition("/")
    query = {"list-type": "2", "delimiter": "/", "prefix": prefix, "encoding-type": "url"}
    while True:
        page = _request("GET", bucket, "", query)
        decode = unquote_plus if page.findtext("{*}EncodingType") == "url" else str
        for item in page.iterfind("{*}CommonPrefixes/{*}Prefix"):
            yield {"name": f"{bucket}/{decode(item.text or '')[:-1]}", "type": "directory"}
        for item in page.iterfind("{*}Contents"):
            if (key := decode(item.findtext("{*}Key", ""))) != prefix:  # a directory marker
                size, tag = int(item.findtext("{*}Size", "")), item.findtext("{*}ETag")
                yield {"name": f"{bucket}/{key}", "type": "file", "size": size, "e_tag": tag}
        if token := page.findtext("{*}NextContinuationToken"):
            query["continuation-token"] = token
        elif page.findtext("{*}IsTruncated") == "true" or "ListBucketResult" not in page.tag:
            raise OSError("The listing is incomplete. Check that the store supports ListObjectsV2.")
        else:
            return


def abort_uploads(prefix: str) -> None:
    """Discard the unfinished multipart uploads whose URLs start with ``prefix``, if allowed to.

    S3 charges for them, and obstore leaves one behind if it is interrupted or a last chunk fails.
    """
    if not prefix.startswith(S3):
        return
    bucket, _, start = prefix.partition("://")[2].partition("/")
    with suppress(OSError), translate_errors(prefix):
        for upload in _uploads(bucket, start.lstrip("/")):
            key, query = upload.findtext("{*}Key"), {"uploadId": upload.findtext("{*}UploadId")}
            with suppress(OSError):
                _request("DELETE", bucket, key, query)


def _uploads(bucket: str, prefix: str) -> Iterator[Any]:
    """Yield the XML element of each unfinished upload."""
    query = {"uploads": "", "prefix": prefix}
    while True:
        page = _request("GET", bucket, "", query)
        yield from page.iterfind("{*}Upload")
        following = query | {
            "key-marker": page.findtext("{*}NextKeyMarker", ""),
            "upload-id-marker": page.findtext("{*}NextUploadIdMarker", ""),
        }
        # A store that ignores the markers would repeat the same page forever.
        if page.findtext("{*}IsTruncated") != "true" or following == query:
            return
        query = following


def _signed_url(bucket: str, method: str = "GET", **options: Any) -> str:
    store = import_module("obstore.store").S3Store(bucket, **options)
    return str(import_module("obstore").sign(store, method, "", timedelta(minutes=15)))


def _request_url(method: str, bucket: str, key: str, query: str) -> str:
    # Signing is the only way to learn the bucket's address from obstore.
    address = _signed_url(bucket, access_key_id="-", secret_access_key="-").partition("?")[0]  # noqa: S106
    if is_anonymous():
        return f"{address}{key}?{query}"
    # obstore cannot add a query, but it signs "ENDPOINT/BUCKET/" whatever the bucket's name is.
    endpoint = address.removesuffix(f"/{bucket}/")
    name = "" if endpoint == address else bucket  # the bucket may be part of the host name
    path = "/".join(filter(None, (name, key)))
    options = {"endpoint": endpoint.rstrip("/"), "virtual_hosted_style_request": False}
    url = _signed_url(f"{path}?{query}#", method, **options)
    return url.partition("#")[0]


def _request(method: str, bucket: str, key: str, query: dict[str, str]) -> Any:
    """Send a request. For GET, return the root element of the XML document in the response."""
    url = _request_url(method, bucket, quote(key), urlencode(query, quote_via=quote))
    # These are slow to import, and rarely needed.
    requests, ssl, xml = map(import_module, ("requests", "ssl", "xml.etree.ElementTree"))
    retry = requests.adapters.Retry(
        5, backoff_factor=0.2, status_forcelist=(429, 500, 502, 503, 504), raise_on_status=False
    )
    proxies = dict.fromkeys(("http", "https"), os.environ.get("AWS_PROXY_URL"))
    with requests.Session() as session:
        session.mount(url, requests.adapters.HTTPAdapter(max_retries=retry))
        try:
            response = session.request(
                method,
                url,
                timeout=TIMEOUT_SECONDS,
                proxies=proxies if proxies["http"] else None,
                verify=ssl.get_default_verify_paths().cafile or True,  # the same CAs as obstore
            )
        except requests.RequestException as error:  # its message includes the signature
            raise OSError(
                f"The listing failed ({type(error).__name__}). Check that the store is reachable."
            ) from None
    if not response.ok:  # use obstore's wording, which translate_errors understands
        raise OSError(f"status code: {response.status_code} {response.reason}: {response.text}")
    return xml.fromstring(response.content) if method == "GET" else None
