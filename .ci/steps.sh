#!/usr/bin/env bash
# Sourced by the scripts of this folder: the environment of the tests, and steps that report their time.

export CARGO_TERM_COLOR=never RUST_BACKTRACE="${RUST_BACKTRACE:-1}"
# The allocator of rustc takes huge pages then, which saves most of its page faults.
export MALLOC_CONF=thp:always,metadata_thp:always
# Where .ci/run puts them.
export PATH=$PATH:$PWD/target/prometheus/usr/bin:$PWD/target/minio/bin
# The checks judge this build of this broker.
unset LEAT_TEST_PEER LEAT_TEST_STREAMING_PEER LEAT_TEST_BINARY LEAT_TEST_REPLICAS LEAT_SIM_SEEDS
# The simulator's tests take the same seeds each time, so that none fails by luck.
export LEAT_SIM_SEED=0
# Open files for the tests with thousands of connections, locked memory for io_uring.
ulimit -S -n "$(ulimit -H -n)"
ulimit -S -l "$(ulimit -H -l)"

# step TITLE COMMAND...: ends the script if the command fails.
step() {
    local title=$1 begin=$SECONDS code=0
    shift
    printf '\n== %s\n' "$title"
    "$@" || code=$?
    if ((code != 0)); then
        printf '== %s: failed with code %d after %d s\n' "$title" "$code" $((SECONDS - begin))
        exit "$code"
    fi
    printf '== %s: %d s\n' "$title" $((SECONDS - begin))
}

# in_model ARGUMENT...: runs cargo in the workspace of the model.
in_model() (
    cd tools/model || exit
    unset CARGO_TARGET_DIR
    cargo "$@"
)

lint_model() {
    in_model fmt --check && in_model clippy --all-targets --locked -- -D warnings
}

check_model() {
    lint_model && in_model test --locked
}
