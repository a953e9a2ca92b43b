# Sourced by the other scripts: system packages and the virtual environment.
# shellcheck shell=bash

# The folder in which the script was called, and the project's.
caller_folder=$PWD
project=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cd "$project" || exit 1

say() { printf '\n==> %s\n' "$*"; }
die() { printf '%s\n' "$*" >&2; exit 2; }

# as_root COMMAND...: run it as root, directly or with sudo, which may ask for a password.
as_root() {
    if [ "$(id -u)" = 0 ]; then
        "$@"
    else
        sudo "$@"
    fi
}

# require_debian: end unless packages can be installed here, as tests and virtual machines need it.
require_debian() {
    command -v apt-get >/dev/null ||
        die "This needs apt-get (Debian 12 or Ubuntu 24.04, or later)."
    [ "$(id -u)" = 0 ] || command -v sudo >/dev/null || die "Run this as root, or install sudo."
    # Ask for the password before anything else happens.
    as_root true || die "This needs root, and sudo refuses it to $(id -un). Run it as root."
}

# install_programs PROGRAM...: install the system programs that hosts need, and these. Who may install
# nothing here is told what is missing; the script ends if no cluster can run without it.
install_programs() {
    local table=(provision/system_programs.py --inventory "${FAULTLINE_INVENTORY:-inventory.toml}" "$@")
    local missing=python3
    ! command -v python3 >/dev/null || ! missing=$(python3 -I -S "${table[@]}" --packages) || return 0
    if may_install; then
        # shellcheck disable=SC2086 # names of packages
        install_packages $missing
        [ "$missing" != python3 ] || install_programs "$@"
    elif [ "$missing" = python3 ]; then
        die "python3 is missing: install Python 3.11 or later"
    else
        python3 -I -S "${table[@]}" >&2 || exit 2
    fi
}

may_install() { command -v apt-get >/dev/null && may_be_root; }

# may_be_root: succeeds for root, and for users who seem to be allowed to use sudo. It asks for no
# password: sudo would report the others.
may_be_root() {
    [ "$(id -u)" = 0 ] || { command -v sudo >/dev/null &&
        { sudo -n true 2>/dev/null || id -nG | grep -qwE 'sudo|admin|wheel'; }; }
}

# Debian packages start their services, such as Redis or sshd, unless policy-rc.d forbids it. This
# writes one, unless somebody else's exists. Running services are not affected. Ours contains the
# word faultline, so the next run, `fab provision` and `fab destroy` recognise and remove one that a
# killed run left.
policy=/usr/sbin/policy-rc.d
keep_services_down() {
    [ ! -e "$policy" ] || grep -qs faultline "$policy" || return 0
    trap let_services_up EXIT # also runs on Ctrl-C
    printf '#!/bin/sh\n# faultline: no service starts meanwhile\nexit 101\n' |
        as_root tee "$policy" >/dev/null
    as_root chmod 755 "$policy"
}
let_services_up() {
    ! grep -qs faultline "$policy" || as_root rm -f "$policy"
    trap - EXIT
}

# install_packages NAME...: print and install the missing Debian packages.
install_packages() {
    local missing=() name
    for name in "$@"; do
        dpkg-query -W -f '${Status}' "$name" 2>/dev/null | grep -q 'ok installed' || missing+=("$name")
    done
    [ "${#missing[@]}" = 0 ] && return
    say "Installing Debian packages: ${missing[*]}"
    keep_services_down
    local code=0 log
    log=$(mktemp -t faultline-apt-XXXXXX)
    as_root apt-get update -q >"$log" 2>&1 || true # an old index may be good enough
    as_root env DEBIAN_FRONTEND=noninteractive \
        apt-get install -y -q --no-install-recommends "${missing[@]}" \
        >>"$log" 2>&1 || code=$?
    let_services_up
    [ "$code" = 0 ] || {
        tail -n 20 "$log" >&2
        die "apt-get failed (full log: $log)"
    }
    rm -f "$log"
    # Debian's packages also start their servers at each boot, which no cluster needs. Disable
    # them, but only after a new installation: those that were here before are left alone.
    [ -d /run/systemd/system ] || return 0
    for name in redis-server etcd-server postgresql; do
        case " ${missing[*]} " in *" $name "*)
            as_root systemctl disable --quiet "${name/etcd-server/etcd}" || true ;;
        esac
    done
}

# find_python: print the path of `python3` if it is 3.11 or later and hosts' users can run it, else
# that of the system's.
find_python() {
    python3 -I -S provision/system_programs.py --python ||
        die "Python 3.11 or later is needed; this one is $(python3 --version 2>&1)."
}

# make_environment GROUP...: install the project, editable, with these optional groups into .venv.
make_environment() {
    local python stamp group missing=no pinned=provision/build/requirements.txt
    if [ ! -x .venv/bin/python ]; then
        python=$(find_python)
        "$python" -m venv --clear .venv
    fi
    stamp="$(.venv/bin/python --version) $(cd .venv && pwd -P) $(cat pyproject.toml "$pinned" | cksum)"
    [ -x .venv/bin/fab ] || missing=yes # `uv sync` removes what it was not asked for
    for group in "$@"; do
        [ "$(cat ".venv/made-$group" 2>/dev/null)" = "$stamp" ] || missing=yes
    done
    [ "$missing" = yes ] || return 0
    say "Installing faultline and its Python packages into $project/.venv (about a minute)"
    [ -x .venv/bin/fab ] || rm -f .venv/made-*
    .venv/bin/python -c 'import pip' 2>/dev/null || .venv/bin/python -m ensurepip >/dev/null # uv's has none
    # Packages that hosts run too are installed here in the same versions.
    sed -n 's/^\([a-z0-9._-]*==[^ ;]*\).*/\1/p' "$pinned" >.venv/constraints.txt
    # Tests write their own bytecode, and compiling all their packages would double the time.
    local compile=--compile IFS=,
    [ "$*" = control ] || compile=--no-compile
    .venv/bin/python -m pip install --quiet --disable-pip-version-check "$compile" \
        --editable ".[$*]" -c .venv/constraints.txt
    for group in "$@"; do echo "$stamp" >".venv/made-$group"; done
}
