# Helpers for making input files readable by the workers. Sourced by quickstart after setup.sh.
# $worker is the user that the workers run as, which `fab provision` creates.
# shellcheck shell=bash

# Prefer a location outside the home directory, which other users often cannot read.
corpora=/var/lib/faultline-corpora
[ -w /var/lib ] || corpora=${XDG_CACHE_HOME:-$HOME/.cache}/faultline/corpora

# workers_may_read DIR: Succeed if the worker user can read every file under DIR.
workers_may_read() {
    local run_as=(runuser -u "$worker" --)
    [ "$worker" != root ] || run_as=() # In a rootless setup, there is no other user to switch to.
    "${run_as[@]}" sh -c \
        'cd "$1" && [ -z "$(find . ! -readable -print -quit)" ]' sh "$1" 2>/dev/null
}

# copy_privately DIR COPY: Create a copy that only root and the worker user can read. An existing
# copy is replaced only once the new one is complete.
copy_privately() {
    rm -rf "$2.new"
    mkdir -p "$corpora"
    install -d -m 700 "$2.new"
    cp -rT --preserve=timestamps "$1" "$2.new"
    chown -R "root:$worker" "$2.new"
    chmod -R u+rwX,g+rX,g-w,o-rwx "$2.new"
    rm -rf "$2"
    mv -T "$2.new" "$2"
}
