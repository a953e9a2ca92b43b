"""Turn the storage clients' exceptions into short messages with a cause and a remedy."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager

from cgroups.common.wording import sentence
from wc.core.files.redaction import is_link, printable, without_secret

S3 = ("s3://", "s3a://")
#: Matches obstore's errors about a key that it cannot represent.
REJECTED_KEY = re.compile("object with invalid path|Could not parse path")
KEY_RULE = "Keys that contain `//`, a `.` or `..` segment or a control character are not supported."
AWS_HINT = (
    "AWS_PROFILE and ~/.aws are not read, so set AWS_REGION, AWS_ACCESS_KEY_ID and "
    'AWS_SECRET_ACCESS_KEY. With AWS CLI 2, `eval "$(aws configure export-credentials --format '
    'env)"` sets the keys from a profile. For a public bucket, set AWS_SKIP_SIGNATURE=true instead '
    "of the keys. For a job on the cluster, put the variables in the inventory's "
    "`[job] credentials` file and run `fab provision`."
)
#: Messages for common failures, keyed by a pattern in the client's error.
KNOWN_FAILURES = {
    "PROPFIND": "No such file.",  # obstore checked whether the missing file is a directory
    "Range request not supported|non-partial response": (
        "The server does not support Range requests. Download the file and count the copy."
    ),
    "/latest/api/token |/latest/meta-data/iam/": f"No AWS credentials were found. {AWS_HINT}",
    "S3 error.*redirect without LOCATION": (
        "The bucket is in another region. Set AWS_REGION to the bucket's region."
    ),
    "S3 error.* http://.*builder error": (
        "The endpoint does not use HTTPS. Set AWS_ALLOW_HTTP=true to allow this."
    ),
    "InvalidUri|RelativeUrlWithoutBase|rust future panicked": (
        "The request is invalid. Check the URL, and that the endpoint starts with https://."
    ),
    "<Code>(NoSuchBucket|ContainerNotFound)<": (
        "The bucket does not exist. Check its name, or create it."
    ),
}


class StorageError(OSError):
    """A remote store did not respond or rejected the request."""


def is_anonymous() -> bool:
    """Return True if requests to S3 are sent without a signature."""
    return os.environ.get("AWS_SKIP_SIGNATURE", "").lower() in ("1", "true", "on", "yes", "y")


@contextmanager
def translate_errors(url: str, action: str = "access") -> Iterator[None]:
    """Convert the storage clients' various exceptions to StorageError.

    ``action`` names the permission that is needed, such as "list" or "write to".
    """
    try:
        yield
    except StorageError:
        raise
    except BaseException as error:
        # obstore panics on some malformed settings, and a Rust panic is not an Exception.
        if not isinstance(error, Exception) and type(error).__name__ != "PanicException":
            raise
        # Suppress the original exception, because its traceback would reveal the full URL.
        raise StorageError(f"{printable(url)}: {_explain(error, url, action)}") from None


def _explain(error: BaseException, url: str, action: str) -> str:
    text = " ".join(str(error).split("Debug source")[0].split()) or type(error).__name__
    for pattern, message in KNOWN_FAILURES.items():
        if re.search(pattern, text):
            return message
    if isinstance(error, FileNotFoundError):
        return "No such file."
    if status := re.search(r"status code: (\d+)[\w ]*", text):
        # Omit the rest of the response body, which may echo the signature.
        code = re.search(r"<Code>(\w+)</Code>", text)
        response = status[0].partition(": ")[2] + (f" ({code[1]})" if code else "")
        return f"The server responded with {response}. {_remedy(int(status[1]), text, url, action)}"
    if without_secret(url) != url:
        text = re.sub(r"\?\S+", "", text)
    if REJECTED_KEY.search(text):
        return f"{sentence(printable(text.partition(': ')[2]))} {KEY_RULE} Use another name."
    if failed := re.search(r"Error performing \w+ (\w+://[^/\s]+).* HTTP error: (.*)", text):
        return f"The request to {failed[1]} failed ({failed[2]}). Check that it is reachable."
    return text


def _remedy(status: int, text: str, url: str, action: str) -> str:
    if status >= 500 or status == 429:
        return "Try again later."
    if is_link(url):
        return "Check that the URL is complete and has not expired."
    if status not in (401, 403):
        message = re.search("<Message>(.{1,200}?)</Message>", text)
        return sentence(message[1]) if message else "Check your credentials, region and endpoint."
    if url.startswith(S3) and is_anonymous():
        return f"Anonymous users cannot {action} it. Unset AWS_SKIP_SIGNATURE and use credentials."
    remedy = f"Check that your credentials are valid and allow you to {action} this path."
    if url.startswith(S3) and "AWS_ACCESS_KEY_ID" not in os.environ:
        return f"{remedy} {AWS_HINT}"  # the machine's role was used
    return remedy
