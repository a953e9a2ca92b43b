# Sourced by quickstart, after setup.sh: texts that the workers' user can read. $worker is that
# user, which `fab provision` creates.
# shellcheck shell=bash

# Outside home folders, which other users often cannot read.
corpora=/var/lib/faultline-corpora
[ -w /var/lib ] || corpora=${XDG_CACHE_HOME:-$HOME/.cache}/faultline/corpora

# workers_may_read FOLDER: succeeds if the workers' user can read all files below it.
workers_may_read() {
    local run_as=(runuser -u "$worker" --)
    [ "$worker" != root ] || run_as=() # the only user, without root on this machine
    "${run_as[@]}" sh -c \
        'cd "$1" && [ -z "$(find . ! -readable -print -quit)" ]' sh "$1" 2>/dev/null
}

# copy_privately FOLDER COPY: make a copy that only root and the workers' user can read. It replaces
# an older copy of the same folder when it is complete.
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
