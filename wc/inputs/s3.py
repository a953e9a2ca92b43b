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
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, unquote_plus, urlencode

from wc.inputs.storage import S3, is_anonymous, translate_errors

if TYPE_CHECKING:
    from xml.etree.ElementTree import Element

    from wc.inputs.fsspec_types import FileInfo

TIMEOUT_SECONDS = 30
#: How often to retry a request, and the HTTP statuses that are worth retrying.
RETRIES = 5
TRANSIENT_STATUSES = (429, 500, 502, 503, 504)


def require_credentials(url: str) -> None:
    """Raise StorageError if this is an S3 URL and there are no credentials.

    Outside AWS, an ordinary request would keep retrying the metadata service for much longer.
    """
    if not url.startswith(S3):
        return
    if "AWS_ACCESS_KEY_ID" in os.environ or is_anonymous():
        return

    bucket, _ = _bucket_and_key(url)
    with translate_errors(url):
        _fetch_credentials(bucket)


def _bucket_and_key(url: str) -> tuple[str, str]:
    _, _, path = url.partition("://")
    bucket, _, key = path.partition("/")
    return bucket, key


@cache
def _fetch_credentials(bucket: str) -> None:
    _signed_url(bucket, retry_config={"max_retries": 2})


def list_directory(directory: str) -> Iterator[FileInfo]:
    """Yield an fsspec ``info`` dictionary for each entry in "bucket/prefix/"."""
    bucket, _, prefix = directory.partition("/")
    query = {"list-type": "2", "delimiter": "/", "prefix": prefix, "encoding-type": "url"}
    while True:
        page = _get_xml(bucket, query)
        yield from _entries_on(page, bucket, prefix)

        token = page.findtext("{*}NextContinuationToken")
        if not token:
            break
        query["continuation-token"] = token

    is_listing = "ListBucketResult" in page.tag
    is_truncated = page.findtext("{*}IsTruncated") == "true"
    if is_truncated or not is_listing:
        raise OSError("The listing is incomplete. Check that the store supports ListObjectsV2.")


def _entries_on(page: Element, bucket: str, prefix: str) -> Iterator[FileInfo]:
    """Yield the directories and files on one page of a ListObjectsV2 response."""
    # Some stores ignore our request to URL-encode the keys.
    decode = unquote_plus if page.findtext("{*}EncodingType") == "url" else str

    for directory in page.iterfind("{*}CommonPrefixes/{*}Prefix"):
        name = decode(directory.text or "")[:-1]  # without the final slash
        yield {"name": f"{bucket}/{name}", "type": "directory"}

    for file in page.iterfind("{*}Contents"):
        key = decode(file.findtext("{*}Key", ""))
        if key == prefix:  # the marker for the directory itself
            continue
        yield {
            "name": f"{bucket}/{key}",
            "type": "file",
            "size": int(file.findtext("{*}Size", "")),
            "e_tag": file.findtext("{*}ETag"),
        }


def abort_uploads(prefix: str) -> None:
    """Discard the unfinished multipart uploads whose URLs start with ``prefix``, if allowed to.

    S3 charges for them, and obstore leaves one behind if it is interrupted or a last chunk fails.
    """
    if not prefix.startswith(S3):
        return

    bucket, key_prefix = _bucket_and_key(prefix)
    with suppress(OSError), translate_errors(prefix):
        for upload in _uploads(bucket, key_prefix.lstrip("/")):
            key = upload.findtext("{*}Key")
            upload_id = upload.findtext("{*}UploadId")
            with suppress(OSError):
                _request("DELETE", bucket, key, {"uploadId": upload_id})


def _uploads(bucket: str, prefix: str) -> Iterator[Any]:
    """Yield the XML element of each unfinished upload."""
    query = {"uploads": "", "prefix": prefix}
    while True:
        page = _get_xml(bucket, query)
        yield from page.iterfind("{*}Upload")
        if page.findtext("{*}IsTruncated") != "true":
            return

        next_query = query | {
            "key-marker": page.findtext("{*}NextKeyMarker", ""),
            "upload-id-marker": page.findtext("{*}NextUploadIdMarker", ""),
        }
        if next_query == query:  # a store that ignores the markers would repeat this page forever
            return
        query = next_query


def _signed_url(bucket: str, method: str = "GET", **options: Any) -> str:
    store = import_module("obstore.store").S3Store(bucket, **options)
    return str(import_module("obstore").sign(store, method, "", timedelta(minutes=15)))


def _request_url(method: str, bucket: str, key: str, query: str) -> str:
    """Return the URL for a request with a query string, signed unless access is anonymous."""
    address = _bucket_address(bucket)
    if is_anonymous():
        return f"{address}{key}?{query}"

    if address.endswith(f"/{bucket}/"):  # https://s3.example.com/bucket/
        endpoint = address.removesuffix(f"/{bucket}/")
        segments = [bucket, key]
    else:  # https://bucket.s3.example.com/
        endpoint = address
        segments = [key]

    path = "/".join(segment for segment in segments if segment)
    return _signed_with_query(method, endpoint.rstrip("/"), path, query)


def _signed_with_query(method: str, endpoint: str, path: str, query: str) -> str:
    """Return a signed URL for "ENDPOINT/PATH?QUERY".

    obstore has no option for adding a query. However, it signs "ENDPOINT/BUCKET/" without checking
    the bucket's name, so we pass the path and the query as that name.
    """
    fake_bucket = f"{path}?{query}#"  # the "#" turns obstore's final slash into a fragment
    signed = _signed_url(fake_bucket, method, endpoint=endpoint, virtual_hosted_style_request=False)
    url, _, _ = signed.partition("#")
    return url


def _bucket_address(bucket: str) -> str:
    # Signing is the only way to learn the address from obstore, and any credentials will do.
    signed = _signed_url(bucket, access_key_id="-", secret_access_key="-")  # noqa: S106
    address, _, _ = signed.partition("?")
    return address


def _get_xml(bucket: str, query: dict[str, str]) -> Element:
    """Send a GET request for a bucket, and return the root element of the response."""
    content = _request("GET", bucket, "", query)
    root: Element = import_module("xml.etree.ElementTree").fromstring(content)
    return root


def _request(method: str, bucket: str, key: str, query: dict[str, str]) -> bytes:
    """Send a request, and return the body of the response. Raises OSError if it fails."""
    url = _request_url(method, bucket, quote(key), urlencode(query, quote_via=quote))

    # These are slow to import, and rarely needed.
    requests = import_module("requests")
    ssl = import_module("ssl")

    retry = requests.adapters.Retry(
        RETRIES, backoff_factor=0.2, status_forcelist=TRANSIENT_STATUSES, raise_on_status=False
    )
    proxy = os.environ.get("AWS_PROXY_URL")
    proxies = {"http": proxy, "https": proxy} if proxy else None

    with requests.Session() as session:
        session.mount(url, requests.adapters.HTTPAdapter(max_retries=retry))
        try:
            response = session.request(
                method,
                url,
                timeout=TIMEOUT_SECONDS,
                proxies=proxies,
                verify=ssl.get_default_verify_paths().cafile or True,  # the same CAs as obstore
            )
        except requests.RequestException as error:
            # Hide the error's message, which includes the URL's secret signature.
            raise OSError(
                f"The listing failed ({type(error).__name__}). Check that the store is reachable."
            ) from None

    if not response.ok:  # use obstore's wording, which translate_errors understands
        raise OSError(f"status code: {response.status_code} {response.reason}: {response.text}")
    return bytes(response.content)
