#!/usr/bin/env bash
# Install faultline in a Gradescope autograder, and check that it can grade. Gradescope runs this
# as root while it builds the image. See docs/how-to/gradescope.md.
set -euo pipefail
umask 022

# Every copy of the reference solutions and the points stays in this directory.
chmod go= /autograder
export PIP_NO_CACHE_DIR=1
export XDG_CACHE_HOME=/var/cache # as in run_autograder

cd /autograder/source
if [ ! -f faultline.tar.gz ]; then
    echo "The autograder has no faultline.tar.gz. Create it with \`git archive -o faultline.tar.gz" \
        "HEAD\` in a clone of faultline, and add it to the zip file." >&2
    exit 2
fi
mkdir -p faultline
tar -xf faultline.tar.gz -C faultline
cd faultline

# shellcheck source=scripts/setup.sh
. scripts/setup.sh
install_faultline

# These trials also install the packages that solutions use, so grading needs no network.
trials=$(mktemp -d)
trap 'rm -r "$trials"' EXIT

say "Trying run_autograder on the starter, which should fail its tests"
bash ../run_autograder "$PWD/labs/starter" "$trials" ||
    die "run_autograder wrote no results. Fix the error above, and upload the autograder again."

# check_reference DIRECTORY OPTION...: Exit unless a reference solution passes the chosen tests.
check_reference() {
    say "Checking that $1 passes"
    .venv/bin/faultline grade "$@" --no-sandbox --output "$(mktemp -d -p "$trials")" ||
        die "$1 did not pass, so grading does not work in this image. See the output above for" \
            "the reason."
}
check_reference labs/reference --faults none --runs 1
check_reference labs/lab5/reference --faults search --schedules 1 # Lab 2's search takes longer.
