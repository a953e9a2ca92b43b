# Restart the calling script in bash. Our scripts start in sh and source this file first, so that
# they can explain what they need on a system without bash, such as Alpine.
# shellcheck shell=sh

# Only bash has shopt. If it was started as sh, it behaves differently, so restart it too.
if command -v shopt >/dev/null && [ "${BASH##*/}" != sh ]; then
    return
fi

if ! command -v bash >/dev/null; then
    echo "This script requires bash and glibc, but bash is not installed. On Alpine, which also" \
        "lacks glibc, use faultline's dev container (see docs/how-to/laptops.md) or switch to a" \
        "distribution such as Debian. Otherwise, install bash." >&2
    exit 2
fi
exec bash "$0" "$@"
